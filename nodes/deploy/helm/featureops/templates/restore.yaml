{{- /* Only for `helm template`, before a new release's first start. See "Restoring" in the README. */}}
{{- with (.Values.restore).file }}
{{- $claim := printf "data-%s-featureops-0" $.Release.Name }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $.Values.storage.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $.Values.storage.size }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-featureops-restore
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: featureops-restore
        app.kubernetes.io/instance: {{ $.Release.Name }}
      {{- include "featureops.podMetadata" $ | indent 6 }}
    spec:
      {{- include "featureops.podSpec" $ | indent 6 }}
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The same as the nodes'. With another, Kubernetes would later open the keys to their group, and the node would refuse them.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with $.Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $.Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: restore
          image: {{ include "featureops.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - restore
            - {{ printf "/backups/%s" . | quote }}
            - --data=/var/lib/featureops/data
            - --passphrase-file=/secret/passphrase
            {{- if eq (toString $.Values.restore.hold) "false" }}
            - --hold=false
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/featureops}
            - {name: tmp, mountPath: /tmp}
            - {name: backups, mountPath: /backups, readOnly: true}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: {{ $claim }}}
        - name: tmp
          emptyDir: {}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ required "restore.file needs backup.existingClaim, the claim that holds the backups" $.Values.backup.existingClaim }}
        - name: secret
          secret: {secretName: {{ $.Values.backup.secret | default "featureops-backup" }}, defaultMode: 0440}
{{- end }}
