{{- define "longshore.sharedSecret" -}}
{{- .Values.bootstrap.secret.name | default "" -}}
{{- end }}

{{/* The name of the ConfigMap in which the nodes record their cluster and its members. Empty if it is disabled. */}}
{{- define "longshore.record" -}}
{{- if dig "enabled" true .Values.clusterRecord }}{{ include "longshore.fullname" . }}-cluster{{ end -}}
{{- end }}

{{/* The data of that ConfigMap, as JSON. Empty with `helm template`. */}}
{{- define "longshore.recorded" -}}
{{- with include "longshore.record" . -}}
  {{- lookup "v1" "ConfigMap" $.Release.Namespace . | dig "data" dict | toJson -}}
{{- else }}{}{{ end -}}
{{- end }}

{{/* bootstrap.mode, with "auto" resolved. */}}
{{- define "longshore.mode" -}}
{{- if ne .Values.bootstrap.mode "auto" }}{{ .Values.bootstrap.mode }}
{{- else if not (include "longshore.sharedSecret" .) }}manual
{{- else if include "longshore.otherPeers" . }}join
{{- else }}init
{{- end -}}
{{- end }}

{{/* Not empty if the pod template suits several pods. With a shared secret it always does, so that scaling restarts no pod. */}}
{{- define "longshore.hasPodFiles" -}}
{{- if or (include "longshore.sharedSecret" .) (gt (include "longshore.replicas" . | int) 1) }}true{{ end -}}
{{- end }}

{{/* The Secrets that only an empty node needs, by configuration key, as YAML. A member must start without them. */}}
{{- define "longshore.bootstrapFiles" -}}
{{- $v := .Values }}{{ $files := dict }}{{ $shared := include "longshore.sharedSecret" . }}{{ $mode := include "longshore.mode" . -}}
{{- if $shared -}}
  {{- $_ := set $files "bootstrap.secret_file" (dict "name" $shared "key" ($v.bootstrap.secret.key | default "secret")) -}}
{{- else if or (eq $mode "join") (include "longshore.hasPodFiles" .) -}}
  {{- $_ := set $files "bootstrap.token_file" (dict "name" (include "longshore.tokenSecret" .) "key" $v.bootstrap.tokenSecret.key) -}}
{{- end -}}
{{- $password := $v.admin.passwordSecret -}}
{{- with and (eq $mode "init") ($password.name | default $shared) -}}
  {{- $_ := set $files "bootstrap.admin_password_file" (dict "name" . "key" ($password.key | default "password")) -}}
{{- end -}}
{{- range $files }}{{ $_ := set . "optional" true }}{{ end -}}
{{- toYaml $files -}}
{{- end }}

{{/* The keys for the cluster record, the first account and the settings, as YAML. The maintenance Job has none. */}}
{{- define "longshore.bootstrapKeys" -}}
{{- $api := "https://kubernetes.default.svc" -}}
{{- with include "longshore.record" . }}
bootstrap.kubernetes_credentials: /etc/longshore/kubernetes
bootstrap.record_url: {{ $api }}/api/v1/namespaces/{{ $.Release.Namespace }}/configmaps/{{ . }}
bootstrap.scale_url: {{ $api }}/apis/apps/v1/namespaces/{{ $.Release.Namespace }}/statefulsets/{{ include "longshore.fullname" $ }}/scale
{{- end }}
{{- if hasKey (include "longshore.bootstrapFiles" . | fromYaml) "bootstrap.admin_password_file" }}
bootstrap.admin_user: {{ .Values.admin.username | default "admin" | quote }}
{{- end }}
{{- if .Values.settings }}
bootstrap.settings_file: /etc/longshore/settings/longshore-settings
bootstrap.settings_prune: {{ .Values.settingsPrune | default false }}
{{- end }}
{{- end }}
