# The Gateway API, 1.2 or newer. Also set httpRoute.hosts and httpRoute.parentRefs, and list the Gateway's pods in
# config.http.trusted_proxies.
httpRoute:
  enabled: true
config:
  shutdown: {lame_duck: 15s}
