{{/* The name of the Secret in which the chart creates the backup key. Empty without backups, or with a key of the user. */}}
{{- define "longshore.createdBackupKey" -}}
{{- $v := .Values -}}
{{- $hasKey := or $v.backup.keySecret.name (($v.config).backup).key_file (($v.configSecrets).backup).key_file -}}
{{- if and (or $v.backup.existingClaim $v.backup.bucket) (not $hasKey) }}{{ include "longshore.fullname" . }}-backup-key{{ end -}}
{{- end }}

{{/* The configuration keys that name a file, each with its Secret, as YAML. */}}
{{- define "longshore.secretFiles" -}}
{{- $v := .Values }}{{ $files := include "longshore.bootstrapFiles" . | fromYaml -}}
{{- range $key, $secret := dict
  "peer.seal_key_file" $v.sealKeySecret
  "storage.bucket_credentials" $v.bucket.credentialsSecret
  "backup.bucket_credentials" $v.backup.credentialsSecret
  "backup.key_file" $v.backup.keySecret
-}}
  {{- if $secret.name }}{{ $_ := set $files $key $secret }}{{ end -}}
{{- end -}}
{{- with include "longshore.createdBackupKey" . }}{{ $_ := set $files "backup.key_file" (dict "name" . "key" "key") }}{{ end -}}
{{- range $section, $secrets := $v.configSecrets }}{{ range $name, $secret := $secrets -}}
  {{- include "longshore.addKey" (list $files (print $section "." $name) $secret) -}}
{{- end }}{{ end -}}
{{- toYaml $files -}}
{{- end }}

{{/* Takes (list KEYS KEY VALUE). */}}
{{- define "longshore.addKey" -}}
{{- if hasKey (first .) (index . 1) -}}
  {{- fail (printf "%s is already set by another value of the chart: remove it from config and configSecrets, and see values.yaml" (index . 1)) -}}
{{- end -}}
{{- $_ := set (first .) (index . 1) (last .) -}}
{{- end }}

{{/* A value in the syntax of the node's variables. Numbers go through JSON, because Helm prints 1000000 as 1e+06. */}}
{{- define "longshore.variableValue" -}}
{{- if kindIs "string" . }}{{ . }}
{{- else if kindIs "slice" . }}{{ join "," . }}
{{- else if kindIs "map" . -}}
  {{- $pairs := list }}{{ range $key, $value := . }}{{ $pairs = append $pairs (print $key "=" $value) }}{{ end }}{{ join "," $pairs }}
{{- else }}{{ toJson . }}
{{- end -}}
{{- end }}

{{/*
The node's configuration, as environment variables. Takes (list ROOT IS_JOB).
The pods of a StatefulSet share their variables, so several pods read the keys that differ from a file each.
*/}}
{{- define "longshore.environment" -}}
{{- $root := first . }}{{ $isJob := last . }}{{ $v := $root.Values -}}
{{- $replicas := include "longshore.replicas" $root | int }}{{ $hasPodFiles := and (include "longshore.hasPodFiles" $root) (not $isJob) -}}
{{- $mode := include "longshore.mode" $root -}}
{{- /* For the StatefulSet, the last pod: it has the keys that pod 0 may lack, so `config` cannot override those either. */ -}}
{{- $number := $isJob | ternary $v.maintenance.pod (sub $replicas 1) | int -}}
{{- $podKeys := include "longshore.podKeys" (list $root $number) | fromJson -}}
{{- if and $isJob (include "longshore.sharedSecret" $root) }}{{ $podKeys = pick $podKeys "peer.address" }}{{ end -}}
{{- $listen := printf (contains ":" $v.listenAddress | ternary "[%s]:" "%s:") $v.listenAddress -}}
{{- $keys := dict
  "http.listen" (print $listen $v.containerPorts.registry)
  "http.public_url" (include "longshore.publicUrl" $root)
  "http.plain" (or $v.tls.allowPlain (eq (include "longshore.scheme" $root) "http"))
  "http.cluster_certificate" $v.tls.clusterCertificate
  "metrics.listen" (print $listen $v.containerPorts.metrics)
  "peer.listen" (print $listen $v.containerPorts.peer)
  "storage.data" "/var/lib/longshore"
  "raft.profile" $v.raftProfile
-}}
{{- range $key, $value := $podKeys }}{{ $_ := set $keys $key $value }}{{ end -}}
{{- $optional := dict
  "region.location" $v.location
  "storage.bucket" $v.bucket.url
  "storage.bucket_endpoint" $v.bucket.endpoint
  "storage.bucket_region" $v.bucket.region
  "storage.bucket_account" $v.bucket.account
  "dns.addresses" $v.dns.addresses
  "bootstrap.witness" $v.bootstrap.witness
-}}
{{- if or (ne $mode "manual") (include "longshore.hasPodFiles" $root) -}}
  {{- $_ := set $keys "bootstrap.region" (include "longshore.region" $root) -}}
{{- end -}}
{{- if eq $mode "init" -}}
  {{- $_ := set $keys "bootstrap.durability" $v.bootstrap.durability -}}
  {{- if not (include "longshore.sharedSecret" $root) }}{{ $_ := set $keys "bootstrap.init_before" $v.bootstrap.initBefore }}{{ end -}}
{{- end -}}
{{- if not $isJob }}{{ $_ := merge $optional (include "longshore.bootstrapKeys" $root | fromYaml) }}{{ end -}}
{{- if $v.tls.secretName -}}
  {{- $_ := merge $keys (dict "http.certificate" "/etc/longshore/tls/tls.crt" "http.key" "/etc/longshore/tls/tls.key") -}}
{{- end -}}
{{- if $v.dns.enabled -}}
  {{- $_ := merge $optional (dict "dns.listen" (print $listen $v.containerPorts.dns) "dns.server_addresses" $v.dns.serverAddresses) -}}
{{- end -}}
{{- if or $v.backup.existingClaim $v.backup.bucket -}}
  {{- $_ := merge $optional (dict
    "backup.directory" (and $v.backup.existingClaim "/var/backups/longshore")
    "backup.bucket" $v.backup.bucket
    "backup.bucket_endpoint" $v.backup.endpoint
    "backup.bucket_region" $v.backup.region
    "backup.interval" $v.backup.interval
    "backup.keep" $v.backup.keep
  ) -}}
{{- end -}}
{{- if $v.tracing.endpoint -}}
  {{- $_ := merge $keys (dict "tracing.endpoint" $v.tracing.endpoint "tracing.protocol" $v.tracing.protocol "tracing.sample_ratio" $v.tracing.sampleRatio) -}}
{{- end -}}
{{- range $key, $value := $optional }}{{ if $value }}{{ $_ := set $keys $key $value }}{{ end }}{{ end -}}
{{- range $key, $secret := include "longshore.secretFiles" $root | fromYaml -}}
  {{- include "longshore.addKey" (list $keys $key (printf "/etc/longshore/%s/%s" $key $secret.key)) -}}
{{- end -}}
{{- range $section, $values := $v.config }}{{ range $name, $value := $values -}}
  {{- if not (kindIs "invalid" $value) }}{{ include "longshore.addKey" (list $keys (print $section "." $name) $value) }}{{ end -}}
{{- end }}{{ end -}}
{{- if $hasPodFiles }}{{ range $key, $value := $podKeys }}{{ $_ := unset $keys $key }}{{ end }}{{ end -}}

{{- /* The first two are for `kubectl exec … -- cluster-cli`. */ -}}
- name: LONGSHORE_ENDPOINTS
  value: {{ print "unix:" (get $keys "peer.socket" | default "/var/lib/longshore/admin.sock") | quote }}
- name: LONGSHORE_HOME
  value: /tmp/cluster-cli
{{- if $hasPodFiles }}
- name: STATEFULSET_POD
  valueFrom:
    fieldRef: {apiVersion: v1, fieldPath: metadata.name}
- name: LONGSHORE_CONFIG
  value: /etc/longshore/pods/$(STATEFULSET_POD).toml
{{- end }}
{{- range $key, $value := $keys }}
- name: LONGSHORE_{{ $key | replace "." "_" | upper }}
  {{- /* Kubernetes would expand $(NAME). */}}
  value: {{ include "longshore.variableValue" $value | replace "$" "$$" | quote }}
{{- end }}
{{- with $v.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}
