{{- if not (.Values.relay).standalone }}
{{- $peers := printf "%s-featureops-peers.%s.svc.%s" .Release.Name .Release.Namespace .Values.clusterDomain }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-featureops
  labels:
    app.kubernetes.io/name: featureops
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
spec:
  serviceName: {{ .Release.Name }}-featureops-peers
  replicas: {{ .Values.replicas }}
  # Together: a majority that is away comes back by itself.
  podManagementPolicy: Parallel
  # By hand, the leader last (featureops upgrade plan): delete one pod at a time.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      app.kubernetes.io/name: featureops
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: featureops
        app.kubernetes.io/instance: {{ .Release.Name }}
      {{- include "featureops.podMetadata" . | indent 6 }}
    spec:
      {{- include "featureops.podSpec" . | indent 6 }}
      {{- with .Values.topologySpreadConstraints }}
      {{- $own := dict "matchLabels" (dict "app.kubernetes.io/name" "featureops" "app.kubernetes.io/instance" $.Release.Name) }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (hasKey . "labelSelector" | ternary dict (dict "labelSelector" $own)) | toJson }}
        {{- end }}
      {{- end }}
      {{- if or (.Values.serviceAccount).create (.Values.serviceAccount).name }}
      serviceAccountName: {{ (.Values.serviceAccount).name | default (printf "%s-featureops" .Release.Name) }}
      {{- end }}
      # A cloud's workload identity mounts its own token.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than the drain (drain_timeout_seconds, 10 s) and the last sync.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.spread }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: featureops
                  app.kubernetes.io/instance: {{ .Release.Name }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: node
          image: {{ include "featureops.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # A pod's ordinal is its node's number less one.
          command: [/bin/sh, -c]
          args:
            - |
              ordinal="${POD_NAME##*-}"
              export FEATUREOPS_NODE="$((ordinal + 1))"
              export FEATUREOPS_ADVERTISE="$POD_NAME.{{ $peers }}:7401"
              export FEATUREOPS_ANONYMOUS_EVALUATION="${FEATUREOPS_ANONYMOUS_EVALUATION:-none}"
              {{- if .Values.bootstrap }}
              if [ "$ordinal" = 0 ]; then
                {{- if (.Values.history).existingClaim }}
                export FEATUREOPS_INITIAL_HISTORY="${FEATUREOPS_INITIAL_HISTORY:-/history}"
                {{- end }}
                exec featureops serve --recover-admin
              fi
              {{- end }}
              export FEATUREOPS_JOIN="{{ range $at := until (int .Values.replicas) }}{{ if $at }},{{ end }}{{ $.Release.Name }}-featureops-{{ $at }}.{{ $peers }}:7401{{ end }}"
              exec featureops serve
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: FEATUREOPS_DATA, value: /var/lib/featureops/data}
            - {name: FEATUREOPS_LISTEN, value: "0.0.0.0:7400"}
            - {name: FEATUREOPS_PEER_LISTEN, value: "0.0.0.0:7401"}
            - {name: FEATUREOPS_TLS_CERT, value: /tls/tls.crt}
            - {name: FEATUREOPS_TLS_KEY, value: /tls/tls.key}
            - {name: FEATUREOPS_PEER_TLS_CERT, value: /peer-tls/tls.crt}
            - {name: FEATUREOPS_PEER_TLS_KEY, value: /peer-tls/tls.key}
            - {name: FEATUREOPS_PEER_TLS_CA, value: /peer-tls/ca.crt}
            - {name: FEATUREOPS_JOIN_TOKEN, value: /join/token}
            - {name: FEATUREOPS_LOG_FORMAT, value: json}
            {{- include "featureops.settings" . | indent 12 }}
            {{- if (.Values.oidc).secret }}
            - {name: FEATUREOPS_OIDC_CLIENT_SECRET_FILE, value: /oidc/client-secret}
            - {name: FEATUREOPS_OIDC_TOKEN_FILE, value: /oidc/token}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: api, containerPort: 7400}
            - {name: peers, containerPort: 7401}
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 10
            failureThreshold: 6
          # Kubernetes removes the endpoint while it stops the pod, so requests still arrive for a moment.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            periodSeconds: 3
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/featureops}
            - {name: tmp, mountPath: /tmp}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
            - {name: join, mountPath: /join, readOnly: true}
            {{- if (.Values.history).existingClaim }}
            - {name: history, mountPath: /history}
            {{- end }}
            {{- if (.Values.oidc).secret }}
            - {name: oidc, mountPath: /oidc, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: tls
          secret: {secretName: {{ .Values.tls.secret }}, defaultMode: 0440}
        - name: peer-tls
          secret: {secretName: {{ .Values.peerTls.secret }}, defaultMode: 0440}
        - name: join
          secret: {secretName: {{ .Values.joinToken.secret }}, defaultMode: 0440, optional: true}
        {{- with (.Values.history).existingClaim }}
        - name: history
          persistentVolumeClaim: {claimName: {{ . }}}
        {{- end }}
        {{- with (.Values.oidc).secret }}
        - name: oidc
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- end }}
