{{- /* Turns the value `settings` into a node's environment variables. */}}
{{- define "featureops.settings" }}
{{- $sections := list "console" "kafka" "limits" "llm" "oidc" "peer_tls" "redis" "tls" "warehouse" }}
{{- range $name, $value := .Values.settings }}
{{- if and (kindIs "map" $value) (has $name $sections) }}
{{- range $member, $setting := $value }}
{{- include "featureops.variable" (list (printf "%s.%s" $name $member) $setting) }}
{{- end }}
{{- else }}
{{- include "featureops.variable" (list $name $value) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A node reads one entry from each line, so an entry may hold commas. A map's entries become name=value. */}}
{{- define "featureops.variable" }}
{{- $value := last . }}
{{- $text := "" }}
{{- if kindIs "slice" $value }}
{{- range $value }}{{ $text = printf "%s%s\n" $text (include "featureops.scalar" .) }}{{ end }}
{{- else if kindIs "map" $value }}
{{- range $name, $entry := $value }}{{ $text = printf "%s%s=%s\n" $text $name (include "featureops.scalar" $entry) }}{{ end }}
{{- else if not (kindIs "invalid" $value) }}
{{- $text = include "featureops.scalar" $value }}
{{- end }}
- name: FEATUREOPS_{{ first . | upper | replace "." "_" }}
  value: {{ quote $text }}
{{- end }}

{{- /* Helm reads every number as a float, and would write a large one with an exponent. */}}
{{- define "featureops.scalar" }}
{{- if or (kindIs "slice" .) (kindIs "map" .) }}{{ fail (printf "settings: %s must be a text or a number" (toJson .)) }}{{ end }}
{{- kindIs "float64" . | ternary (toJson .) (toString .) }}
{{- end }}
