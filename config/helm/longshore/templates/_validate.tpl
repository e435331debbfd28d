{{/* Rules that involve several values. values.schema.json checks each value alone. */}}
{{- define "longshore.validate" -}}
{{- range list "admin" "clusterRecord" "httpRoute" "replicas" "scaleDownGuard" "scanner" "settingsSecret" -}}
  {{- if kindIs "invalid" (index $.Values .) -}}
    {{- fail (printf "the values lack %s: do not set it to null, and upgrade with --reset-then-reuse-values instead of --reuse-values" .) -}}
  {{- end -}}
{{- end -}}
{{- $v := .Values }}{{ $hasSiblings := gt (include "longshore.replicas" . | int) 1 -}}
{{- $mode := include "longshore.mode" . }}{{ $shared := include "longshore.sharedSecret" . -}}
{{- if and (or (ne $mode "manual") $hasSiblings $shared) (not (regexMatch "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$" (include "longshore.region" .))) -}}
  {{- fail "the release's name is not a valid region name: set region to at most 32 lower-case letters, digits and inner dashes" -}}
{{- end -}}
{{- /* Siblings can confirm that there is no cluster yet, but they cannot provide one to join. */ -}}
{{- $needsOtherRegion := or (eq $mode "join") (and (eq $mode "init") (not $hasSiblings) (not $shared)) -}}
{{- if and $needsOtherRegion (not (include "longshore.otherPeers" .)) -}}
  {{- fail "bootstrap.peers names no other region: list their peer addresses, or set bootstrap.secret.name and bootstrap.mode=auto for a single region" -}}
{{- end -}}
{{- if and (eq $mode "init") (not $shared) (not $v.bootstrap.initBefore) -}}
  {{- $time := dateInZone "2006-01-02T15:04:05Z" (now | dateModify "1h") "UTC" -}}
  {{- fail (print "bootstrap.mode=init needs a deadline, so that a lost volume cannot create a second cluster later: set bootstrap.secret.name instead, or add --set bootstrap.initBefore=" $time) -}}
{{- end -}}
{{- if and $shared (eq $mode "init") (not (include "longshore.record" .)) -}}
  {{- fail "pods cannot tell a first installation from lost volumes without the cluster record: set clusterRecord.enabled=true, or bootstrap.mode=manual" -}}
{{- end -}}
{{- if not (has (int $v.scaleDownGuard.confirmedReplicas) (list 0 (include "longshore.replicas" . | int))) -}}
  {{- fail "scaleDownGuard.confirmedReplicas differs from replicas, and would permit a later mistake: set it to 0" -}}
{{- end -}}
{{- if and $v.admin.passwordSecret.name (eq $v.bootstrap.mode "auto") (not $shared) -}}
  {{- fail "admin.passwordSecret applies only to a cluster that the pods create: set bootstrap.secret.name" -}}
{{- end -}}
{{- if and $v.bootstrap.witness (ne $mode "join") -}}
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
{{- if and $v.ingress.enabled (not $v.ingress.tlsSecretName) (not $v.ingress.controllerCertificate) (not $v.tls.allowPlain) -}}
  {{- fail "the Ingress would expose passwords over plain HTTP: set ingress.tlsSecretName, or ingress.controllerCertificate=true if the controller has its own certificate" -}}
{{- end -}}
{{- if and $v.httpRoute.enabled (not (and $v.httpRoute.hosts $v.httpRoute.parentRefs)) -}}
  {{- fail "the HTTPRoute is incomplete: set httpRoute.hosts, and name a Gateway's HTTPS listener in httpRoute.parentRefs" -}}
{{- end -}}
{{- if and .Values.dns.enabled .Values.dns.separateTcpService (not .Values.dns.service.loadBalancerIP) -}}
  {{- fail "the two DNS Services need one address: reserve it, and set dns.service.loadBalancerIP" -}}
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
{{- if and $v.maintenance.args (ge (int $v.maintenance.pod) (include "longshore.replicas" . | int)) -}}
  {{- fail "maintenance.pod names no pod: set it to a number below replicas" -}}
{{- end -}}
{{- if $hasSiblings }}{{ include "longshore.validateSiblings" . }}{{ end -}}
{{- if include "longshore.hasPodFiles" . }}{{ include "longshore.validatePodFiles" . }}{{ end -}}
{{- if $shared }}{{ include "longshore.validateGrowing" . }}{{ end -}}
{{- if and .Release.IsInstall (eq $v.bootstrap.mode "auto") (eq $mode "init") }}{{ include "longshore.validateFirstRegion" . }}{{ end -}}
{{- include "longshore.validateShrinking" . -}}
{{- end }}

{{/* A release that has the secret of another one is meant to be its next region, and not a second registry. */}}
{{- define "longshore.validateFirstRegion" -}}
{{- $shared := include "longshore.sharedSecret" . -}}
{{- range $other := lookup "apps/v1" "StatefulSet" .Release.Namespace "" | dig "items" list -}}
  {{- range dig "spec" "template" "spec" "volumes" list $other -}}
    {{- $hasSecret := and (eq .name "bootstrap-secret-file") (eq (dig "secret" "secretName" "" .) $shared) -}}
    {{- if and $hasSecret (ne $other.metadata.name (include "longshore.fullname" $)) -}}
      {{- fail (printf "%s has the same bootstrap.secret, and this release would create a separate registry: to join it, set 'bootstrap.peers={%s-peer:%v}', or else use another secret" $other.metadata.name $other.metadata.name $.Values.peerService.port) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "longshore.validateSiblings" -}}
{{- $v := .Values -}}
{{- if $v.bootstrap.witness -}}
  {{- fail "a witness has one member: set replicas=1" -}}
{{- end -}}
{{- if $v.persistence.existingClaim -}}
  {{- fail (printf "several pods cannot share persistence.existingClaim: bind its volume to a claim named data-%s-0 and remove the value, or set replicas=1" (include "longshore.fullname" .)) -}}
{{- end -}}
{{- with $v.backup.existingClaim -}}
  {{- $modes := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace . | dig "spec" "accessModes" list -}}
  {{- if and $modes (not (has "ReadWriteMany" $modes)) -}}
    {{- fail "every pod mounts backup.existingClaim: use a ReadWriteMany claim, or backup.bucket" -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "longshore.validatePodFiles" -}}
{{- $v := .Values -}}
{{- range $v.extraEnv -}}
  {{- if regexMatch "^LONGSHORE_(CONFIG|PEER_ADDRESS|BOOTSTRAP_(MODE|MEMBER|PEERS))$" (toString .name) -}}
    {{- fail (printf "%s in extraEnv would give every pod the same identity: remove it, and use config and pods" .name) -}}
  {{- end -}}
{{- end -}}
{{- range $v.extraArgs -}}
  {{- if hasPrefix "--config" . -}}
    {{- fail "--config in extraArgs would replace each pod's own file: remove it, and move its keys to config" -}}
  {{- end -}}
{{- end -}}
{{- $members := include "longshore.members" . | fromJsonArray }}{{ $first := first $members -}}
{{- $names := list }}{{ $addresses := list -}}
{{- range $number, $member := $members -}}
  {{- if or (gt (len $member.name) 32) (has $member.name $names) -}}
    {{- fail (printf "the member name %s is taken, or longer than 32 characters: set pods.%d.member" $member.name $number) -}}
  {{- end -}}
  {{- $lacksExternalAddress := and (ne $first.peerAddress $first.serviceAddress) (eq $member.peerAddress $member.serviceAddress) -}}
  {{- if or $lacksExternalAddress (has $member.peerAddress $addresses) -}}
    {{- fail (printf "each pod needs its own peer address: set pods.%d.peerAddress" $number) -}}
  {{- end -}}
  {{- $names = append $names $member.name }}{{ $addresses = append $addresses $member.peerAddress -}}
{{- end -}}
{{- end }}

{{/*
Deleting a member's pod could lose the quorum, or the only replica of a blob. A member that is leaving or cut off is not
ready but still votes, so the cluster record decides. Readiness covers the nodes that write no record.
*/}}
{{- define "longshore.validateShrinking" -}}
{{- $name := include "longshore.fullname" . }}{{ $region := include "longshore.region" . -}}
{{- $recorded := get (include "longshore.recorded" . | fromJson) "members" | splitList "," -}}
{{- /* The installed files have the names even in maintenance, or if `pods` changes too. */ -}}
{{- $files := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-pods") | dig "data" dict -}}
{{- range $number := untilStep (include "longshore.replicas" . | int) (len $files) 1 -}}
  {{- $pod := printf "%s-%d" $name $number -}}
  {{- $member := get $files (print $pod ".toml") | regexFind `member = "[^"]+` | trimPrefix `member = "` | default $region -}}
  {{- $isMember := has $member $recorded -}}
  {{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list -}}
    {{- if and (eq .type "Ready") (eq .status "True") }}{{ $isMember = true }}{{ end -}}
  {{- end -}}
  {{- if $isMember -}}
    {{- fail (printf "lowering replicas would delete %s, which is still a member: first run `cluster-cli leave %s --member %s`, or keep replicas" $pod $region $member) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Kubernetes updates the old pods only after the new ones are ready, and those need an old pod that has the secret. */}}
{{- define "longshore.validateGrowing" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "longshore.fullname" .) -}}
{{- $replicas := dig "spec" "replicas" 0 $installed | int -}}
{{- $hasSecret := dig "spec" "template" "spec" "volumes" list $installed | toJson | contains "bootstrap-secret-file" -}}
{{- if and (dig "status" "readyReplicas" 0 $installed) (not $hasSecret) (gt (include "longshore.replicas" . | int) $replicas) -}}
  {{- fail (printf "new pods cannot join before the running ones have bootstrap.secret: upgrade with replicas=%d first, and then raise it" $replicas) -}}
{{- end -}}
{{- end }}
