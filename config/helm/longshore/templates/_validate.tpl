{{/* Rules that involve several values. values.schema.json checks each value alone. */}}
{{- define "longshore.validate" -}}
{{- $v := .Values -}}
{{- if and (ne $v.bootstrap.mode "manual") (not (regexMatch "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$" (include "longshore.region" .))) -}}
  {{- fail "the release's name is not a valid region name: set region to at most 32 lower-case letters, digits and inner dashes" -}}
{{- end -}}
{{- if and (ne $v.bootstrap.mode "manual") (not (include "longshore.otherPeers" .)) -}}
  {{- fail "bootstrap.peers names no other region: list their peer addresses, or use bootstrap.mode=manual for a single region" -}}
{{- end -}}
{{- if and (eq $v.bootstrap.mode "init") (not $v.bootstrap.initBefore) -}}
  {{- $time := dateInZone "2006-01-02T15:04:05Z" (now | dateModify "1h") "UTC" -}}
  {{- fail (print "bootstrap.mode=init needs a deadline, so that a lost volume cannot create a second cluster later: add --set bootstrap.initBefore=" $time) -}}
{{- end -}}
{{- if and $v.bootstrap.witness (ne $v.bootstrap.mode "join") -}}
  {{- fail "bootstrap.witness applies only to a region that joins: set bootstrap.mode=join" -}}
{{- end -}}
{{- if and $v.tls.secretName $v.tls.clusterCertificate -}}
  {{- fail "tls.secretName and tls.clusterCertificate both provide a certificate: set only one" -}}
{{- end -}}
{{- if and (ne $v.service.type "ClusterIP") (eq (include "longshore.scheme" .) "http") (not $v.tls.allowPlain) -}}
  {{- fail "service.type would expose passwords over plain HTTP: set tls.secretName, or tls.allowPlain=true if the load balancer terminates TLS" -}}
{{- end -}}
{{- if and $v.ingress.enabled (not $v.ingress.hosts) -}}
  {{- fail "ingress.hosts is empty: list the registry's host names" -}}
{{- end -}}
{{- if and $v.ingress.enabled (not $v.ingress.tlsSecretName) (not $v.tls.allowPlain) -}}
  {{- fail "the Ingress would expose passwords over plain HTTP: set ingress.tlsSecretName, or tls.allowPlain=true if the controller has its own certificate" -}}
{{- end -}}
{{- if and (not $v.bucket.url) (or $v.bucket.endpoint $v.bucket.region $v.bucket.account $v.bucket.credentialsSecret.name) -}}
  {{- fail "the bucket values have no effect without bucket.url: set it, or remove them" -}}
{{- end -}}
{{- if and $v.backup.bucket $v.backup.existingClaim -}}
  {{- fail "backup.bucket and backup.existingClaim both name a destination: set only one" -}}
{{- end -}}
{{- if and (not (or $v.backup.bucket $v.backup.existingClaim)) (or $v.backup.endpoint $v.backup.credentialsSecret.name $v.backup.keySecret.name) -}}
  {{- fail "backups have no destination: set backup.bucket or backup.existingClaim" -}}
{{- end -}}
{{- if ne (values $v.containerPorts | toStrings | uniq | len) (len $v.containerPorts) -}}
  {{- fail "two containerPorts are equal: give each its own number" -}}
{{- end -}}
{{- if and $v.maintenance.args (not $v.maintenance.enabled) -}}
  {{- fail "maintenance.args needs a stopped node: set maintenance.enabled=true, or clear it with --set-json 'maintenance.args=[]'" -}}
{{- end -}}
{{- end }}
