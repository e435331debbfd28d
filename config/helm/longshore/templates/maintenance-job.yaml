{{- if .Values.maintenance.args }}
{{- /* The labels keep this pod out of the Services and the disruption budget. */}}
{{- $labels := merge (dict "app.kubernetes.io/name" "longshore-maintenance" "app.kubernetes.io/instance" .Release.Name) (.Values.podLabels | default dict) }}
{{- $metadata := dict "labels" $labels "annotations" (.Values.podAnnotations | default dict) }}
{{- $template := dict "metadata" $metadata "spec" (include "longshore.pod" (list . true) | fromYaml) | toYaml }}
apiVersion: batch/v1
kind: Job
{{- /* A Job's template is immutable, so another template needs another name. */}}
{{ include "longshore.metadata" (list . (print "-" (sha256sum $template | trunc 8)) dict) }}
spec:
  backoffLimit: 0
  template: {{- $template | nindent 4 }}
{{- end }}
