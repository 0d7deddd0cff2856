# Three nodes on one machine. See README.md; the first start is by compose.bootstrap.yaml, too.
x-node: &node
  image: featureops:0.1.5
  restart: unless-stopped
  # Longer than the drain (drain_timeout_seconds, 10 s) and the last sync.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]
  # Further settings and secrets: single sign-on, S3 keys, ClickHouse's user.
  env_file: [{path: defaults.env, required: false}, {path: node.env, required: false}]
  ulimits:
    nofile: 65536
  healthcheck: &healthcheck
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

# A missing file is an error. By default, Docker would create a folder in its place.
x-file: &file {type: bind, read_only: true, bind: {create_host_path: false}}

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
  # Only with `--profile relay`. It gets none of the nodes' keys, tokens and settings.
  relay:
    <<: *node
    profiles: [relay]
    env_file: []
    command:
      - relay
      - --upstream=https://node-1:7400,https://node-2:7400,https://node-3:7400
      - --ca-cert=/certificates/ca.pem
      - --token-file=/tokens/relay.token
      - --data=/var/lib/featureops/relay
      - --listen=0.0.0.0:7410
      - --tls-cert=/certificates/relay.pem
      - --tls-key=/certificates/relay.key
    healthcheck:
      <<: *healthcheck
      test: [CMD, curl, --fail, --silent, --cacert, /certificates/ca.pem, https://localhost:7410/readyz]
    ports: ["127.0.0.1:7410:7410"]
    volumes:
      - relay:/var/lib/featureops
      - {<<: *file, source: ./certificates/ca.pem, target: /certificates/ca.pem}
      - {<<: *file, source: ./certificates/relay.pem, target: /certificates/relay.pem}
      - {<<: *file, source: ./certificates/relay.key, target: /certificates/relay.key}
      - {<<: *file, source: ./tokens/relay.token, target: /tokens/relay.token}

volumes:
  node-1:
  node-2:
  node-3:
  history:
  relay:
