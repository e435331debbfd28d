{{- if .Values.scaleDownGuard.enabled }}
{{- $name := include "longshore.fullname" . }}{{ $policy := print $name "." .Release.Namespace }}
{{- /*
The policy cannot take the cluster record as a parameter: once the last such binding is deleted, the API server keeps
stale ConfigMaps for all later policies until it restarts. Source: https://github.com/kubernetes/kubernetes/issues/130887
*/}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ quote $policy }}
  labels: {{- include "longshore.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets, statefulsets/scale], resourceNames: [{{ quote $name }}]}
      {{- /* `kubectl apply` continues after a refusal, and a pod cannot restart without its file. */}}
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [configmaps], resourceNames: [{{ $name }}-pods]}
  variables:
    {{- range $variable, $object := dict "before" "dyn(oldObject)" "after" "dyn(object)" }}
    - name: {{ $variable }}
      expression: "has({{ $object }}.data) ? size({{ $object }}.data) : int({{ $object }}.?spec.?replicas.orValue(0))"
    {{- end }}
  validations:
    {{- /* Zero pods is maintenance. */}}
    - expression: >-
        variables.after == 0 || variables.after >= variables.before ||
        object.metadata.?annotations[?'longshore/confirmed-replicas'].orValue('') == string(variables.after)
      message: >-
        lowering replicas can lose the quorum: first run `cluster-cli leave {{ include "longshore.region" . }} --member NAME`
        for the highest pods, then set both replicas and scaleDownGuard.confirmedReplicas in the chart's values
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ quote $policy }}
  labels: {{- include "longshore.labels" . | nindent 4 }}
spec:
  policyName: {{ quote $policy }}
  validationActions: [Deny]
{{- end }}
