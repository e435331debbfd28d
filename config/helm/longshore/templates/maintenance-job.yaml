{{- if .Values.maintenance.args }}
{{- /* The labels keep this pod out of the Services and the disruption budget. */}}
{{- $labels := merge (dict "app.kubernetes.io/name" "longshore-maintenance" "app.kubernetes.io/instance" .Release.Name) (.Values.podLabels | default dict) }}
{{- $metadata := dict "labels" $labels "annotations" (.Values.podAnnotations | default dict) }}
{{- $template := dict "metadata" $metadata "spec" (include "longshore.pod" (list . true) | fromYaml) }}
{{- /* A Job's template is immutable, so another template needs another name. */}}
{{- $suffix := print "-" (toYaml $template | sha256sum | trunc 8) }}
{{- $annotations := dict }}
{{- if has (first .Values.maintenance.args) (list "recover" "reset" "store") }}
  {{- /* The node refuses an id that it has seen. A rollback repeats the id, and a Job that exists keeps its own. */}}
  {{- $name := include "longshore.fullname" . }}
  {{- $installation := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "uid" "" }}
  {{- $id := printf "%d%s-%s" .Release.Revision $suffix $installation }}
  {{- with lookup "batch/v1" "Job" .Release.Namespace (print $name $suffix) }}
    {{- $id = dig "metadata" "annotations" "longshore/job-id" "" . }}
  {{- end }}
  {{- if $id }}
    {{- $container := first $template.spec.containers }}
    {{- $_ := set $container "env" (append $container.env (dict "name" "MAINTENANCE_JOB_ID" "value" $id)) }}
    {{- $annotations = dict "longshore/job-id" $id }}
  {{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
{{ include "longshore.metadata" (list . $suffix (dict "annotations" $annotations)) }}
spec:
  backoffLimit: 0
  template: {{- toYaml $template | nindent 4 }}
{{- end }}
