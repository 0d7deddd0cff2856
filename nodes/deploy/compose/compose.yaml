# Three nodes on one machine. See README.md; the first start is by compose.bootstrap.yaml, too.
x-node: &node
  image: featureops:0.1.1
  restart: unless-stopped
  # Longer than the drain (drain_timeout_seconds, 10 s) and the last sync.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]
  # Further settings and secrets: single sign-on, S3 keys, ClickHouse's user.
  env_file: [{path: node.env, required: false}]
  ulimits:
    nofile: 65536
  healthcheck:
    test: [CMD, curl, --fail, --silent, --cacert, /certificates/ca.pem, https://localhost:7400/readyz]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 20s

x-settings: &settings
  FEATUREOPS_LISTEN: 0.0.0.0:7400
  FEATUREOPS_PEER_LISTEN: 0.0.0.0:7401
  FEATUREOPS_JOIN: node-1:7401,node-2:7401,node-3:7401
  FEATUREOPS_JOIN_TOKEN: /tokens/join.token
  FEATUREOPS_PEER_TLS_CA: /certificates/ca.pem
  FEATUREOPS_LOG_FORMAT: json

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      FEATUREOPS_NODE: "1"
      FEATUREOPS_ADVERTISE: node-1:7401
      FEATUREOPS_TLS_CERT: /certificates/node-1.pem
      FEATUREOPS_TLS_KEY: /certificates/node-1.key
      FEATUREOPS_PEER_TLS_CERT: /certificates/node-1.pem
      FEATUREOPS_PEER_TLS_KEY: /certificates/node-1.key
    ports: ["127.0.0.1:7400:7400"]
    volumes: [node-1:/var/lib/featureops, history:/history, ./certificates:/certificates:ro, ./tokens:/tokens:ro]
  node-2:
    <<: *node
    environment:
      <<: *settings
      FEATUREOPS_NODE: "2"
      FEATUREOPS_ADVERTISE: node-2:7401
      FEATUREOPS_TLS_CERT: /certificates/node-2.pem
      FEATUREOPS_TLS_KEY: /certificates/node-2.key
      FEATUREOPS_PEER_TLS_CERT: /certificates/node-2.pem
      FEATUREOPS_PEER_TLS_KEY: /certificates/node-2.key
    volumes: [node-2:/var/lib/featureops, history:/history, ./certificates:/certificates:ro, ./tokens:/tokens:ro]
  node-3:
    <<: *node
    environment:
      <<: *settings
      FEATUREOPS_NODE: "3"
      FEATUREOPS_ADVERTISE: node-3:7401
      FEATUREOPS_TLS_CERT: /certificates/node-3.pem
      FEATUREOPS_TLS_KEY: /certificates/node-3.key
      FEATUREOPS_PEER_TLS_CERT: /certificates/node-3.pem
      FEATUREOPS_PEER_TLS_KEY: /certificates/node-3.key
    volumes: [node-3:/var/lib/featureops, history:/history, ./certificates:/certificates:ro, ./tokens:/tokens:ro]

volumes:
  node-1:
  node-2:
  node-3:
  history:
