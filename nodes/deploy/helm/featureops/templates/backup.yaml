{{- if (.Values.backup).enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-featureops-backup
  labels:
    app.kubernetes.io/name: featureops-backup
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  schedule: {{ .Values.backup.schedule | default "0 3 * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: featureops-backup
            app.kubernetes.io/instance: {{ .Release.Name }}
          {{- include "featureops.podMetadata" . | indent 10 }}
        spec:
          {{- include "featureops.podSpec" . | indent 10 }}
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          {{- with .Values.nodeSelector }}
          nodeSelector: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.tolerations }}
          tolerations: {{- toYaml . | nindent 12 }}
          {{- end }}
          containers:
            - name: backup
              image: {{ include "featureops.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              args:
                - --server=https://{{ .Release.Name }}-featureops.{{ .Release.Namespace }}.svc:7400
                - --token-file=/secret/token
                - --ca-cert=/secret/ca.crt
                - backup
                - create
                - /backups
                - --passphrase-file=/secret/passphrase
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: secret, mountPath: /secret, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ required "backup.enabled needs backup.existingClaim, the claim that holds the backups" .Values.backup.existingClaim }}
            - name: secret
              secret: {secretName: {{ .Values.backup.secret | default "featureops-backup" }}, defaultMode: 0440}
{{- end }}
