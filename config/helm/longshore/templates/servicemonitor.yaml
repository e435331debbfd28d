{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "longshore.metadata" (list . "" .Values.serviceMonitor) }}
spec:
  selector:
    matchLabels: {{- include "longshore.selector" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- /* The dashboards and alerts need job and region. The peer address outlasts the pod IP, and is unique across Kubernetes clusters. */}}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote .Values.serviceMonitor.job }}}
        - {action: replace, targetLabel: region, replacement: {{ include "longshore.region" . | quote }}}
        - {action: replace, targetLabel: instance, replacement: {{ include "longshore.peerAddress" . | quote }}}
{{- end }}
