image:
  repository: featureops
  # In quotes, because YAML reads 1.10 as the number 1.1.
  tag: ""
  pullPolicy: IfNotPresent
# For a private registry, as [{name: registry}].
imagePullSecrets: []

# Voters and learners; promote them by hand (NOTES). An odd number of voters, 9 at most.
replicas: 3

# True for the first install only: pod 0 founds the cluster and leaves an admin token in its data folder. Then false: every pod
# joins, so that one that lost its volume never founds a second cluster.
bootstrap: false

# Secrets with tls.crt and tls.key (kubernetes.io/tls); that of the peers also ca.crt. The certificates name
# *.RELEASE-featureops-peers.NAMESPACE.svc.cluster.local, the services' also RELEASE-featureops.NAMESPACE.svc.
tls:
  secret: featureops-tls
peerTls:
  secret: featureops-peer-tls
# Secret with the key `token`: a token of the role join. Not needed by the pod that founds.
joinToken:
  secret: featureops-join

# Further settings by their names, which can be nested and hold lists. For example:
#   snapshot_every_entries: 100000
#   cors_origins: [https://shop.example]
#   oidc: {roles: ["*@example.com=view", "group:sre=admin"]}
settings: {}

# A ReadWriteMany claim for the event history, mounted at /history. For S3, give a new cluster the setting
# initial_history: s3://bucket/prefix instead.
history:
  existingClaim: ""

# Secret for single sign-on, with the keys `client-secret` and `token`. The other oidc.* settings go into `settings`.
oidc:
  secret: ""

# The pods' service account, as for a cloud role that may use the history's bucket.
serviceAccount:
  create: false
  # Empty: RELEASE-featureops if it is created, otherwise the namespace's default.
  name: ""
  annotations: {}

# As in a pod's specification. For example, envFrom: [{secretRef: {name: featureops-s3}}].
envFrom: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

storage:
  size: 10Gi
  # Empty: the cluster's default.
  className: ""

resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

service:
  type: ClusterIP
  annotations: {}

# Pods of one cluster on one machine fail together.
spread: true
# The nodes' pods, as in a pod's specification. A constraint without a labelSelector gets theirs.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
# These apply to all pods of the release.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
clusterDomain: cluster.local

# A job that writes a complete backup to a claim.
backup:
  enabled: false
  schedule: "0 3 * * *"
  existingClaim: ""
  # Secret with the keys `token`, of the role backup; `passphrase`, which encrypts the file; and `ca.crt`, the authority of the
  # nodes' certificates.
  secret: featureops-backup

# Only for `helm template`: the name of a backup on that claim, to restore it into pod 0's volume. See the README.
restore:
  file: ""
  # Starts the restored cluster with a freeze, so that overdue schedules and rollouts wait for you.
  hold: true

# Relays serve one environment's flags and queue its events, also while no node answers.
relay:
  enabled: false
  replicas: 2
  # The nodes' URLs. Empty: this release's nodes.
  upstream: []
  # Install only the relays, as in another region. On a release that has nodes, this removes the nodes.
  standalone: false
  # Secret with the key `token`: a token of the role relay, for one environment.
  token:
    secret: featureops-relay
  # Secret with tls.crt and tls.key. The certificate names RELEASE-featureops-relay.NAMESPACE.svc.
  tls:
    secret: featureops-relay-tls
  # Secret with ca.crt, the authority of the nodes' certificates. Empty: the public authorities.
  upstreamCa:
    secret: ""
  storage:
    size: 2Gi
    className: ""
  # The limit of each relay's queue, which must fit into storage.size. 0: 1 GiB.
  queueBytes: 0
  # Further options of `featureops relay`, such as [--cors-origin=https://shop.example].
  extraArgs: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
  service:
    type: ClusterIP
    annotations: {}
  nodeSelector: {}
  tolerations: []
