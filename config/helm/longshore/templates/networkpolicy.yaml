{{- /* With --reuse-values, the values of an earlier chart lack this section, and the port must still be closed. */ -}}
{{- $policy := .Values.networkPolicy | default dict }}{{ $ports := .Values.containerPorts -}}
{{- $monitoring := dict "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" "monitoring")) -}}
{{- if dig "enabled" true $policy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "longshore.metadata" (list . "" dict) }}
spec:
  podSelector:
    matchLabels: {{- include "longshore.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: {{ $ports.registry }}, protocol: TCP}
        - {port: {{ $ports.peer }}, protocol: TCP}
        {{- if .Values.dns.enabled }}
        - {port: {{ $ports.dns }}, protocol: TCP}
        - {port: {{ $ports.dns }}, protocol: UDP}
        {{- end }}
      {{- with $policy.from }}
      from: {{ toJson . }}
      {{- end }}
    {{- /* A rule without sources would admit everyone. The kubelet's probes are always admitted. */}}
    {{- with dig "metricsFrom" (list $monitoring) $policy }}
    - ports:
        - {port: {{ $ports.metrics }}, protocol: TCP}
      from: {{ toJson . }}
    {{- end }}
{{- end }}
