{{- with include "longshore.createdBackupKey" . }}
{{- /* Earlier backups need this key, so it outlives the release, and Kubernetes refuses to change it. */}}
{{- $annotations := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
apiVersion: v1
kind: Secret
{{ include "longshore.metadata" (list $ "-backup-key" (dict "annotations" $annotations)) }}
immutable: true
data:
  key: {{ lookup "v1" "Secret" $.Release.Namespace . | dig "data" "key" (randAlphaNum 64 | b64enc) | quote }}
{{- end }}
