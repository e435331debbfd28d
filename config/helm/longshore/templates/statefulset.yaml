{{- include "longshore.validate" . -}}
{{- $replicas := include "longshore.replicas" . | int }}{{ $annotations := .Values.podAnnotations | default dict -}}
{{- if include "longshore.hasPodFiles" . -}}
  {{- /* A node reads its file when it starts. */ -}}
  {{- $annotations = merge (dict "checksum/pod-files" (include "longshore.podFilesChecksum" .)) $annotations -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "longshore.metadata" (list . "" (include "longshore.guarded" . | fromYaml)) }}
spec:
  replicas: {{ .Values.maintenance.enabled | ternary 0 $replicas }}
  serviceName: {{ include "longshore.fullname" . }}-metrics
  {{- /* OrderedReady never updates a pod that is not ready, such as a cordoned node or one that waits for its token. */}}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  {{- if gt $replicas 1 }}
    {{- /* Without a partition, a pod that is deleted during an update can come back with the old template. */}}
    rollingUpdate: {partition: 0}
  {{- /* /readyz passes without a quorum, so a restarted voter needs time to catch up before the next one stops. */}}
  minReadySeconds: 10
  {{- end }}
  selector:
    matchLabels: {{- include "longshore.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "longshore.selector" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with $annotations }}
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
