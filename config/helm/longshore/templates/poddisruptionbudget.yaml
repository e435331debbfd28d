{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "longshore.metadata" (list . "" dict) }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  {{- if eq .Values.podDisruptionBudget.scope "namespace" }}
  {{- /* A cordoned node is not ready but still votes, so it may go only while the others are ready. */}}
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: longshore
  {{- else }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "longshore.selector" . | nindent 6 }}
  {{- end }}
{{- end }}
