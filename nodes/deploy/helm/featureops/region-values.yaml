# Relays alone, in a region without nodes.
relay:
  enabled: true
  standalone: true
  replicas: 3
  upstream: [https://flags-1.example:7400, https://flags-2.example:7400]
  upstreamCa:
    secret: featureops-ca
  storage:
    size: 5Gi
  queueBytes: 4294967296
  extraArgs: [--cors-origin=https://shop.example]
