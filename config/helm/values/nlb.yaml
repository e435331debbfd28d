# A Network Load Balancer of the AWS Load Balancer Controller. Also set publicUrl and tls.secretName.
# Never list it in config.http.trusted_proxies: it passes TCP through, so clients could name their own address.
service:
  type: LoadBalancer
  port: 443
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-type: external
    service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
    # A zone may have only one pod.
    service.beta.kubernetes.io/aws-load-balancer-attributes: load_balancing.cross_zone.enabled=true
    # Without preserve_client_ip, every client has the load balancer's private address, and gets its network grants.
    # A pod that is not ready still finishes its transfers.
    service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: "preserve_client_ip.enabled=true,\
      deregistration_delay.timeout_seconds=160,target_health_state.unhealthy.connection_termination.enabled=false"
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-protocol: https
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-path: /readyz/region
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-interval: "5"
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-timeout: "3"
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-healthy-threshold: "2"
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-unhealthy-threshold: "2"
config:
  # The load balancer can send new connections for two minutes after a pod is deregistered.
  shutdown: {lame_duck: 150s}
terminationGracePeriodSeconds: 220
# With dns.enabled.
dns:
  service:
    annotations:
      service.beta.kubernetes.io/aws-load-balancer-type: external
      service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
      service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
      service.beta.kubernetes.io/aws-load-balancer-attributes: load_balancing.cross_zone.enabled=true
      service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener: "true"
