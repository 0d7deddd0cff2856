image:
  repository: featureops
  tag: ""
  pullPolicy: IfNotPresent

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

# Further settings by their names, as snapshot_every_entries: "100000".
settings: {}

# A ReadWriteMany claim for the event history, mounted at /history. Not needed with S3.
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
nodeSelector: {}
tolerations: []
clusterDomain: cluster.local
