{{- define "longshore.replicas" -}}
{{- .Values.replicas | int -}}
{{- end }}

{{/* The names and addresses of each pod, as a JSON list. Those of pod 0 do not depend on `replicas`. */}}
{{- define "longshore.members" -}}
{{- $v := .Values }}{{ $name := include "longshore.fullname" . }}{{ $region := include "longshore.region" . }}{{ $members := list -}}
{{- range $number := until (include "longshore.replicas" . | int) -}}
  {{- $own := get ($v.pods | default dict) (toString $number) | default dict -}}
  {{- $memberName := $region }}{{ $suffix := "-peer" }}{{ $service := $v.peerService }}{{ $address := $v.peerAddress -}}
  {{- if gt $number 0 -}}
    {{- $memberName = printf "%s-%d" $region $number -}}
    {{- $suffix = printf "-peer-%d" $number -}}
    {{- $service = omit $service "nodePort" "loadBalancerIP" -}}
    {{- $address = "" -}}
  {{- end -}}
  {{- $serviceAddress := printf "%s%s.%s.svc.%s:%d" $name $suffix $.Release.Namespace $v.clusterDomain (int $service.port) -}}
  {{- $members = append $members (dict
    "pod" (printf "%s-%d" $name $number)
    "name" ($own.member | default $memberName)
    "zone" ($own.zone | default "")
    "serviceSuffix" $suffix
    "service" (mergeOverwrite (deepCopy $service) ($own.peerService | default dict))
    "serviceAddress" $serviceAddress
    "peerAddress" ($own.peerAddress | default $address | default $serviceAddress)
  ) -}}
{{- end -}}
{{- toJson $members -}}
{{- end }}

{{/* bootstrap.peers, separated by commas, without this region's pods under any name of their peer Services. */}}
{{- define "longshore.otherPeers" -}}
{{- $peers := .Values.bootstrap.peers | default list -}}
{{- range $member := include "longshore.members" . | fromJsonArray -}}
  {{- $peers = without $peers $member.peerAddress -}}
  {{- $host := include "longshore.fullname" $ -}}
  {{- range list $member.serviceSuffix (print "." $.Release.Namespace) ".svc" (print "." $.Values.clusterDomain) "." -}}
    {{- $host = print $host . }}{{ $peers = without $peers (print $host ":" $.Values.peerService.port) -}}
  {{- end -}}
{{- end -}}
{{- join "," $peers -}}
{{- end }}

{{/* The configuration keys that differ between pods, as JSON. Takes (list ROOT NUMBER). */}}
{{- define "longshore.podKeys" -}}
{{- $root := first . }}{{ $number := last . -}}
{{- $members := include "longshore.members" $root | fromJsonArray }}{{ $member := index $members $number -}}
{{- $mode := include "longshore.mode" $root }}{{ $shared := include "longshore.sharedSecret" $root -}}
{{- /*
After a failed installation, Kubernetes updates only the highest pod until it is ready. So any pod may create the cluster
if the cluster record selects one of them. With join tokens, only pod 0 may.
*/ -}}
{{- if and (gt $number 0) (not (and $shared (eq $mode "init"))) }}{{ $mode = "join" }}{{ end -}}
{{- $keys := dict "peer.address" $member.peerAddress "bootstrap.mode" $mode -}}
{{- if ne $mode "manual" -}}
  {{- $siblings := list -}}
  {{- range $members }}{{ if ne .pod $member.pod }}{{ $siblings = append $siblings .serviceAddress }}{{ end }}{{ end -}}
  {{- $peers := include "longshore.otherPeers" $root | splitList "," | compact -}}
  {{- if $shared }}{{ $_ := set $keys "bootstrap.siblings" $siblings }}{{ else }}{{ $peers = concat $siblings $peers }}{{ end -}}
  {{- $_ := set $keys "bootstrap.peers" $peers -}}
  {{- if ne $member.name (include "longshore.region" $root) }}{{ $_ := set $keys "bootstrap.member" $member.name }}{{ end -}}
  {{- if $member.zone }}{{ $_ := set $keys "bootstrap.zone" $member.zone }}{{ end -}}
{{- end -}}
{{- toJson $keys -}}
{{- end }}

{{/* A TOML file with those keys for each pod, by file name, as YAML. */}}
{{- define "longshore.podFiles" -}}
{{- $files := dict -}}
{{- range $number, $member := include "longshore.members" . | fromJsonArray -}}
  {{- $text := "" -}}
  {{- range $key, $value := include "longshore.podKeys" (list $ $number) | fromJson -}}
    {{- $text = printf "%s%s = %s\n" $text $key (toJson $value) -}}
  {{- end -}}
  {{- $_ := set $files (print $member.pod ".toml") $text -}}
{{- end -}}
{{- toYaml $files -}}
{{- end }}

{{/* Changes when a running pod needs its new file. With a shared secret, it covers all possible pods instead of `replicas`. */}}
{{- define "longshore.podFilesChecksum" -}}
{{- $values := deepCopy .Values.AsMap -}}
{{- if include "longshore.sharedSecret" . }}{{ $_ := set $values "replicas" 5 }}{{ end -}}
{{- include "longshore.podFiles" (dict "Values" $values "Release" .Release) | sha256sum -}}
{{- end }}

{{/* The number of pods before this upgrade. 0 at the first installation, in maintenance, and with `helm template`. */}}
{{- define "longshore.installedReplicas" -}}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "longshore.fullname" .) | dig "spec" "replicas" 0 | int -}}
{{- end }}
