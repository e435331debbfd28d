{{/* At most 52 characters, because Kubernetes appends 11 for a label. The hash keeps shortened names distinct. */}}
{{- define "longshore.fullname" -}}
{{- $name := hasPrefix "longshore" .Release.Name | ternary .Release.Name (print "longshore-" .Release.Name) -}}
{{- if or (gt (len $name) 52) (contains "." $name) -}}
  {{- $name = printf "%s-%s" ($name | replace "." "-" | trunc 43) (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- .Values.fullnameOverride | default $name -}}
{{- end }}

{{- define "longshore.region" -}}
{{- .Values.region | default .Release.Name -}}
{{- end }}

{{- define "longshore.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "longshore.fullname" .) "default") -}}
{{- end }}

{{- define "longshore.tokenSecret" -}}
{{- .Values.bootstrap.tokenSecret.name | default (print (include "longshore.fullname" .) "-join") -}}
{{- end }}

{{- define "longshore.image" -}}
{{- $image := .Values.image -}}
{{- if $image.digest -}}
  {{ $image.repository }}@{{ $image.digest }}
{{- else -}}
  {{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion | replace "+" "_" }}
{{- end -}}
{{- end }}

{{/* The protocol of the registry port. */}}
{{- define "longshore.scheme" -}}
http{{ if or .Values.tls.secretName .Values.tls.clusterCertificate }}s{{ end }}
{{- end }}

{{- define "longshore.publicUrl" -}}
{{- if .Values.publicUrl -}}
  {{ .Values.publicUrl }}
{{- else if .Values.ingress.enabled -}}
  http{{ if or .Values.ingress.tlsSecretName .Values.ingress.controllerCertificate }}s{{ end }}://{{ first .Values.ingress.hosts }}
{{- else if .Values.httpRoute.enabled -}}
  https://{{ .Values.httpRoute.hosts | default list | first }}
{{- else -}}
  {{ include "longshore.scheme" . }}://{{ include "longshore.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.service.port }}
{{- end -}}
{{- end }}

{{/* Immutable in a StatefulSet, so it must not depend on a value or a version. */}}
{{- define "longshore.selector" -}}
app.kubernetes.io/name: longshore
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "longshore.labels" -}}
{{ include "longshore.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "longshore-%s" .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{/* SETTINGS for the objects that depend on `replicas`. Argo CD must not prune them if the guard refuses its sync. */}}
{{- define "longshore.guarded" -}}
{{- if .Values.scaleDownGuard.enabled -}}
annotations:
  argocd.argoproj.io/sync-options: PruneLast=true
  longshore/confirmed-replicas: {{ int .Values.scaleDownGuard.confirmedReplicas | quote }}
{{- end -}}
{{- end }}

{{/* Takes (list ROOT SUFFIX SETTINGS), where SETTINGS may have labels and annotations. */}}
{{- define "longshore.metadata" -}}
{{- $root := index . 0 }}{{ $settings := index . 2 -}}
metadata:
  name: {{ print (include "longshore.fullname" $root) (index . 1) | quote }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- merge (include "longshore.labels" $root | fromYaml) ($settings.labels | default dict) | toYaml | nindent 4 }}
  {{- with $settings.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
