{{- if include "longshore.hasPodFiles" . }}
apiVersion: v1
kind: ConfigMap
{{ include "longshore.metadata" (list . "-pods" (include "longshore.guarded" . | fromYaml)) }}
data: {{- include "longshore.podFiles" . | nindent 2 }}
{{- end }}
