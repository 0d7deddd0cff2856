# The history, ClickHouse and single sign-on. Keep one of the three places for the history.
history:
  existingClaim: featureops-history
envFrom:
  - secretRef: {name: featureops-s3}
serviceAccount:
  create: true
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::111122223333:role/featureops

oidc:
  secret: featureops-oidc
settings:
  # Only with a cloud role: warehouse.credentials: role
  console.url: https://flags.example
  oidc.issuer: https://login.example
  oidc.client_id: featureops
  oidc.roles: group:sre=edit+operate,*@example.com=view

extraEnv:
  - {name: CLICKHOUSE_USER, value: featureops}
  - name: CLICKHOUSE_PASSWORD
    valueFrom: {secretKeyRef: {name: featureops-clickhouse, key: password}}
  # The file adds your company's authority. Without the folder, it would replace the public ones.
  - {name: SSL_CERT_FILE, value: /trust/ca.pem}
  - {name: SSL_CERT_DIR, value: /etc/ssl/certs}
extraVolumes:
  - name: trust
    configMap: {name: trusted-authorities}
extraVolumeMounts:
  - {name: trust, mountPath: /trust, readOnly: true}
