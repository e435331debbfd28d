{{- $client := deepCopy .Values.service -}}
{{- if .Values.backendConfig -}}
  {{- $_ := merge $client (dict "annotations" (dict
    "cloud.google.com/neg" (dict "ingress" true | toJson)
    "cloud.google.com/backend-config" (dict "default" (include "longshore.fullname" .) | toJson)
    "cloud.google.com/app-protocols" (dict "registry" (include "longshore.scheme" . | upper) | toJson)
  )) -}}
{{- end -}}
{{- /* Only clients depend on readiness. A node that joins, backfills or is cordoned must stay reachable for the rest. */ -}}
{{ include "longshore.service" (dict "root" . "suffix" "" "settings" $client "ports" (list (dict "name" "registry"))) }}
{{- range include "longshore.members" . | fromJsonArray }}
---
{{ include "longshore.service" (dict "root" $ "suffix" .serviceSuffix "settings" (merge .service (include "longshore.guarded" $ | fromYaml)) "pod" .pod "ports" (list (dict "name" "peer")) "includeNotReady" true) }}
{{- end }}
---
{{- /* Metrics have no authentication, so they never share a Service that can be exposed. */}}
{{- $metrics := dict "type" "ClusterIP" "clusterIP" "None" "port" .Values.containerPorts.metrics "labels" (dict "app.kubernetes.io/component" "metrics") }}
{{ include "longshore.service" (dict "root" . "suffix" "-metrics" "settings" $metrics "ports" (list (dict "name" "metrics")) "includeNotReady" true) }}
{{- if .Values.dns.enabled }}
---
{{- /* By number: the pod lists this port once, because a client-side patch confuses container ports that share a number. */}}
{{- $port := .Values.containerPorts.dns }}
{{- $ports := list (dict "name" "dns-udp" "protocol" "UDP" "target" $port) (dict "name" "dns-tcp" "target" $port) }}
{{- /* Among several pods, one that joins or restarts must get no queries, or resolvers would turn to another region. */}}
{{- $isAlone := eq (include "longshore.replicas" . | int) 1 }}
{{- if .Values.dns.separateTcpService }}
{{ include "longshore.service" (dict "root" . "suffix" "-dns-tcp" "settings" .Values.dns.service "ports" (rest $ports) "includeNotReady" $isAlone) }}
---
{{- $ports = initial $ports }}
{{- end }}
{{ include "longshore.service" (dict "root" . "suffix" "-dns" "settings" .Values.dns.service "ports" $ports "includeNotReady" $isAlone) }}
{{- end }}
