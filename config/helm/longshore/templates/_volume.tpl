{{/* The claim spec that the values ask for. */}}
{{- define "longshore.requestedClaim" -}}
accessModes: [{{ .Values.persistence.accessMode }}]
resources:
  requests:
    storage: {{ .Values.persistence.size | quote }}
{{- with .Values.persistence.storageClass }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
{{- end }}

{{/* The claim spec to use. It is immutable, so an installed StatefulSet keeps its own. */}}
{{- define "longshore.claim" -}}
{{- $name := include "longshore.fullname" . -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $claims := dig "spec" "volumeClaimTemplates" list $installed -}}
{{- if and $installed (eq (empty $claims) (empty .Values.persistence.existingClaim)) -}}
  {{- fail (printf "an upgrade cannot add or remove persistence.existingClaim, because claim templates are immutable: first run `kubectl -n %s delete statefulset %s`, which keeps the volume" .Release.Namespace $name) -}}
{{- else if $claims -}}
  {{- pick (first $claims).spec "accessModes" "resources" "storageClassName" | toYaml -}}
{{- else if not .Values.persistence.existingClaim -}}
  {{- include "longshore.requestedClaim" . -}}
{{- end -}}
{{- end }}
