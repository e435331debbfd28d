{{- $route := .Values.httpRoute }}
{{- if $route.enabled }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
{{ include "longshore.metadata" (list . "" $route) }}
spec:
  parentRefs: {{ toJson $route.parentRefs }}
  hostnames: {{ toJson $route.hosts }}
  rules:
    - matches:
        - path: {type: PathPrefix, value: /}
      {{- with dig "timeout" "0s" $route }}
      timeouts: {request: {{ quote . }}}
      {{- end }}
      {{- if dig "removeHeaders" true $route }}
      filters:
        {{- /* The node accepts these from a trusted proxy, and a Gateway may pass on those of a client. */}}
        - type: RequestHeaderModifier
          requestHeaderModifier:
            remove: [Forwarded, X-Forwarded-Host, X-Forwarded-Port, X-Forwarded-Scheme, X-Forwarded-Ssl]
      {{- end }}
      backendRefs:
        - {group: "", kind: Service, name: {{ include "longshore.fullname" . | quote }}, port: {{ .Values.service.port }}, weight: 1}
{{- end }}
