{{- if not (.Values.relay).standalone }}
# One at a time: of three voters two must stay.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-featureops
  labels:
    app.kubernetes.io/name: featureops
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: featureops
      app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
