# Lets kubelets request service account tokens for the registry. See docs/using/kubernetes.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: longshore-token-audience
rules:
  - verbs: [request-serviceaccounts-token-audience]
    apiGroups: [""]
    resources: [registry.example.com]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: longshore-token-audience
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: longshore-token-audience}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}
