{{- /* `helm upgrade --reuse-values` from a release without relays lacks their defaults, so those of values.yaml are repeated. */}}
{{- $relay := .Values.relay | default dict }}
{{- if and $relay.standalone (not (and $relay.enabled $relay.upstream)) }}
{{- fail "relay.standalone installs no nodes, so it needs relay.enabled=true and the nodes' addresses in relay.upstream" }}
{{- end }}
{{- if $relay.enabled }}
{{- $name := printf "%s-featureops-relay" .Release.Name }}
{{- $upstream := $relay.upstream | default (printf "https://%s-featureops.%s.svc:7400" .Release.Name .Release.Namespace) }}
{{- $labels := dict "app.kubernetes.io/name" "featureops-relay" "app.kubernetes.io/instance" .Release.Name }}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" "128Mi") "limits" (dict "memory" "512Mi") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
  {{- with ($relay.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ ($relay.service).type | default "ClusterIP" }}
  selector: {{- toYaml $labels | nindent 4 }}
  ports:
    - {name: api, port: 7410, targetPort: api, appProtocol: https}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- toYaml $labels | nindent 6 }}
---
# A StatefulSet, because a relay's volume holds its rules and the events that it has acknowledged.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ hasKey $relay "replicas" | ternary $relay.replicas 2 }}
  # A new relay is not ready during an outage, which must not keep the others from starting.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- toYaml $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- toYaml $labels | nindent 8 }}
      {{- include "featureops.podMetadata" . | indent 6 }}
    spec:
      {{- include "featureops.podSpec" . | indent 6 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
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
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- toYaml $labels | nindent 20 }}
      {{- end }}
      {{- with $relay.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $relay.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: relay
          image: {{ include "featureops.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - relay
            - {{ printf "--upstream=%s" (join "," $upstream) | quote }}
            - --token-file=/token/token
            - --data=/var/lib/featureops/relay
            - --listen=0.0.0.0:7410
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            {{- if ($relay.upstreamCa).secret }}
            - --ca-cert=/upstream-ca/ca.crt
            {{- end }}
            {{- with $relay.queueBytes }}
            {{- if not (int64 .) }}
            {{- fail "relay.queueBytes is a number of bytes, such as 536870912" }}
            {{- end }}
            - --queue-bytes={{ int64 . }}
            {{- end }}
            {{- with $relay.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: api, containerPort: 7410}
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 60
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
          resources: {{- toYaml ($relay.resources | default $resources) | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/featureops}
            - {name: token, mountPath: /token, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- if ($relay.upstreamCa).secret }}
            - {name: upstream-ca, mountPath: /upstream-ca, readOnly: true}
            {{- end }}
      volumes:
        - name: token
          secret: {secretName: {{ ($relay.token).secret | default "featureops-relay" }}, defaultMode: 0440}
        - name: tls
          secret: {secretName: {{ ($relay.tls).secret | default "featureops-relay-tls" }}, defaultMode: 0440}
        {{- with ($relay.upstreamCa).secret }}
        # Only this key, because the Secret may be the nodes' own and hold their private key.
        - name: upstream-ca
          secret: {secretName: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with ($relay.storage).className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ ($relay.storage).size | default "2Gi" }}
{{- end }}
