# Traefik's Ingress. Also set ingress.hosts and ingress.tlsSecretName, and list Traefik's pods in config.http.trusted_proxies.
# Install Traefik itself with controllers/traefik.yaml, or it ends every upload after 60 s.
ingress:
  enabled: true
  className: traefik
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: websecure
    traefik.ingress.kubernetes.io/router.tls: "true"
config:
  shutdown: {lame_duck: 15s}
