{{- if .Values.ingress.enabled }}
{{- $ingress := deepCopy .Values.ingress }}
{{- if and (eq (include "longshore.scheme" .) "https") (not .Values.tls.allowPlain) }}
  {{- $hasScheme := hasKey (.Values.service.annotations | default dict) "traefik.ingress.kubernetes.io/service.serversscheme" }}
  {{- if eq $ingress.className "alb" }}
    {{- $https := dict "alb.ingress.kubernetes.io/backend-protocol" "HTTPS" "alb.ingress.kubernetes.io/healthcheck-protocol" "HTTPS" }}
    {{- $_ := merge $ingress (dict "annotations" $https) }}
  {{- else if eq $ingress.className "nginx" }}
    {{- $_ := merge $ingress (dict "annotations" (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS")) }}
  {{- else if and (eq $ingress.className "traefik") (not $hasScheme) }}
    {{- fail "Traefik speaks plain HTTP to the pods, which accept only TLS: move the certificate to ingress.tlsSecretName and remove the tls and service values, or set tls.allowPlain=true" }}
  {{- end }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
{{ include "longshore.metadata" (list . "" $ingress) }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with .Values.ingress.tlsSecretName }}
  tls:
    - secretName: {{ quote . }}
      hosts: {{ toJson $.Values.ingress.hosts }}
  {{- end }}
  rules:
    {{- range .Values.ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "longshore.fullname" $ | quote }}
                port: {name: registry}
    {{- end }}
{{- end }}
