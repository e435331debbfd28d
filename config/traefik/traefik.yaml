# Traefik 3.7 in front of one region. Install as /etc/traefik/traefik.yaml, next to longshore.yaml.
# The node needs http.trusted_proxies = ["127.0.0.1"]. See docs/operating/load-balancers.md.

global:
  checkNewVersion: false

entryPoints:
  websecure:
    address: ":443"
    transport:
      respondingTimeouts:
        # This limits a whole request, so the default of 60 s ends large uploads. The node ends silent ones.
        readTimeout: 0
    http:
      encodedCharacters:
        # The management API has names such as team%2Fapp in its paths.
        allowEncodedSlash: true

providers:
  file:
    filename: /etc/traefik/longshore.yaml
