{{- if not (.Values.relay).standalone }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-featureops
  labels:
    app.kubernetes.io/name: featureops
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    app.kubernetes.io/name: featureops
    app.kubernetes.io/instance: {{ .Release.Name }}
  ports:
    - {name: grpc, port: 7400, targetPort: api, appProtocol: https}
---
# Names of single pods, for their peers: also of those that are not ready, which a cluster that starts is full of.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-featureops-peers
  labels:
    app.kubernetes.io/name: featureops
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: featureops
    app.kubernetes.io/instance: {{ .Release.Name }}
  ports:
    - {name: peers, port: 7401, targetPort: peers}
    - {name: grpc, port: 7400, targetPort: api}
{{- end }}
