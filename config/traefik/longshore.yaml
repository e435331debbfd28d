# The routes for traefik.yaml. Install as /etc/traefik/longshore.yaml.

http:
  routers:
    longshore:
      rule: "!Path(`/metrics`)"
      middlewares: [longshore]
      service: longshore
      tls: {}
  middlewares:
    longshore:
      headers:
        # The node trusts these headers, so none may come from the client. Traefik itself replaces the others.
        customRequestHeaders:
          Forwarded: ""
          X-Forwarded-Scheme: ""
          X-Forwarded-Ssl: ""
  services:
    longshore:
      loadBalancer:
        servers:
          - url: http://127.0.0.1:5000

tls:
  options:
    default:
      # HTTP/1.1 gives each layer its own TCP connection.
      alpnProtocols: [http/1.1]
  stores:
    default:
      # The default certificate also serves health checks that send no SNI.
      defaultCertificate:
        certFile: /etc/traefik/registry.crt
        keyFile: /etc/traefik/registry.key
