{{- /* What all pods of a release share. Each is empty with the values of an earlier release. */}}
{{- define "featureops.podMetadata" }}
{{- with .Values.podLabels }}
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "featureops.podSpec" }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- /* Helm reads an unquoted tag such as 20270104 as a float, and would print 2.0270104e+07. */}}
{{- define "featureops.image" }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
{{- if and (kindIs "float64" $tag) (eq (floor $tag) $tag) }}
{{- $tag = int64 $tag }}
{{- end }}
{{- printf "%s:%v" .Values.image.repository $tag }}
{{- end }}
