# An Application Load Balancer of the AWS Load Balancer Controller, which finds a certificate in ACM by host name.
# Also set ingress.hosts, and list the load balancer's subnets in config.http.trusted_proxies.
ingress:
  enabled: true
  className: alb
  controllerCertificate: true
  annotations:
    alb.ingress.kubernetes.io/scheme: internet-facing
    alb.ingress.kubernetes.io/target-type: ip
    alb.ingress.kubernetes.io/listen-ports: '[{"HTTPS": 443}]'
    alb.ingress.kubernetes.io/load-balancer-attributes: idle_timeout.timeout_seconds=360,routing.http.preserve_host_header.enabled=true
    alb.ingress.kubernetes.io/target-group-attributes: deregistration_delay.timeout_seconds=70
    alb.ingress.kubernetes.io/healthcheck-path: /readyz/region
    alb.ingress.kubernetes.io/healthcheck-interval-seconds: "5"
    alb.ingress.kubernetes.io/healthcheck-timeout-seconds: "3"
    alb.ingress.kubernetes.io/healthy-threshold-count: "2"
    alb.ingress.kubernetes.io/unhealthy-threshold-count: "2"
config:
  # Longer than the load balancer's idle timeout, or clients get occasional 502s.
  http: {idle_max: 11m}
  shutdown: {lame_duck: 60s}
terminationGracePeriodSeconds: 130
# With dns.enabled.
dns:
  service:
    annotations:
      service.beta.kubernetes.io/aws-load-balancer-type: external
      service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
      service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
      service.beta.kubernetes.io/aws-load-balancer-attributes: load_balancing.cross_zone.enabled=true
      service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener: "true"
