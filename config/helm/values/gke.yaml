# GKE's Ingress. Also set ingress.hosts, ingress.tlsSecretName and config.http.trusted_proxies.
ingress:
  enabled: true
  annotations:
    kubernetes.io/ingress.class: gce
    kubernetes.io/ingress.allow-http: "false"
backendConfig:
  # This limits a whole upload or download. The default is 30 s.
  timeoutSec: 86400
  connectionDraining: {drainingTimeoutSec: 70}
  healthCheck: {checkIntervalSec: 5, timeoutSec: 3, healthyThreshold: 1, unhealthyThreshold: 2}
config:
  http:
    # Repeat these and add the load balancer's own address, which it appends to X-Forwarded-For.
    trusted_proxies: [35.191.0.0/16, 130.211.0.0/22]
    # The load balancer keeps idle connections for 600 s.
    idle_max: 11m
  shutdown: {lame_duck: 60s}
terminationGracePeriodSeconds: 130
# With dns.enabled, also set dns.service.loadBalancerIP to a reserved address.
dns: {separateTcpService: true}
