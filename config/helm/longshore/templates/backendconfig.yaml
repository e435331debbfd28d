{{- with .Values.backendConfig }}
{{- /* GKE ignores a readiness probe on another port, and would expect 200 from `/`. */}}
{{- $check := dict "type" (include "longshore.scheme" $ | upper) "requestPath" "/readyz/region" "port" $.Values.containerPorts.registry }}
apiVersion: cloud.google.com/v1
kind: BackendConfig
{{ include "longshore.metadata" (list $ "" dict) }}
spec: {{ merge (deepCopy .) (dict "healthCheck" $check) | toJson }}
{{- end }}
