{{- with .Values.settings }}
apiVersion: v1
kind: ConfigMap
{{ include "longshore.metadata" (list $ "-settings" dict) }}
data:
  longshore-settings: {{ kindIs "string" . | ternary . (toPrettyJson .) | toJson }}
{{- end }}
