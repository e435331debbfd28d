# Values for Traefik's own chart. An Ingress or HTTPRoute cannot change the settings of an entry point.
additionalArguments:
  - --entryPoints.websecure.transport.respondingTimeouts.readTimeout=0
  # Remove this for a version of Traefik that lacks the option.
  - --entryPoints.websecure.http.encodedCharacters.allowEncodedSlash=true
service:
  # Keeps the addresses of clients.
  spec: {externalTrafficPolicy: Local}
