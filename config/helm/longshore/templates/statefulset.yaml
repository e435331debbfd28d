{{- include "longshore.validate" . -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "longshore.metadata" (list . "" dict) }}
spec:
  replicas: {{ .Values.maintenance.enabled | ternary 0 1 }}
  serviceName: {{ include "longshore.fullname" . }}-metrics
  {{- /* OrderedReady never updates a pod that is not ready, such as a cordoned node or one that waits for its token. */}}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels: {{- include "longshore.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "longshore.selector" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec: {{- include "longshore.pod" (list . false) | nindent 6 }}
  {{- with include "longshore.claim" . }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- . | nindent 8 }}
  {{- end }}
