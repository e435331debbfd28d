{{- with include "longshore.record" . }}
{{- $annotations := dict }}
{{- if include "longshore.sharedSecret" $ }}
  {{- /* An empty record permits a new cluster, so it must last as long as the volumes should. */}}
  {{- $annotations = dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- end }}
{{- /* The nodes own `data`. Without that field here, an upgrade or `kubectl apply` leaves it alone. */}}
apiVersion: v1
kind: ConfigMap
{{ include "longshore.metadata" (list $ "-cluster" (dict "annotations" $annotations)) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "longshore.metadata" (list $ "-cluster" dict) }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ quote . }}], verbs: [get, patch]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ include "longshore.fullname" $ | quote }}], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "longshore.metadata" (list $ "-cluster" dict) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote . }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "longshore.serviceAccount" $ | quote }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
