# Turns on every feature that can be combined.
region: paris
location: "48.86,2.35"
raftProfile: lan
peerAddress: paris.peers.example.com:7443
imagePullSecrets: [{name: pull}]
bootstrap: {mode: init, peers: ["tokyo.peers.example.com:7443"], initBefore: "2020-01-01T00:00:00Z", durability: 2}
tls: {secretName: registry-tls}
sealKeySecret: {name: keys}
persistence: {size: 2Ti, storageClass: fast, accessMode: ReadWriteOncePod}
bucket: {url: "s3://blobs/paris", endpoint: "http://127.0.0.1:9000", region: test, credentialsSecret: {name: bucket}}
backup:
  bucket: s3://backups/paris
  endpoint: http://127.0.0.1:9000
  region: test
  credentialsSecret: {name: bucket}
  keySecret: {name: keys}
  interval: 6h
  keep: 28
tracing: {endpoint: "http://127.0.0.1:4318", protocol: http/protobuf, sampleRatio: 0}
config:
  storage: {cache_bytes: 21474836480}
  http: {trusted_proxies: [192.0.2.0/24, 198.51.100.7]}
  peer: {via: {"2": "127.0.0.1:7002", "3": "127.0.0.1:7003"}}
configSecrets:
  http: {issuer_ca_file: {name: registry-tls, key: tls.crt}}
service: {type: LoadBalancer, port: 443, externalTrafficPolicy: Local, annotations: {example.com/tier: "1"}}
peerService: {type: LoadBalancer, port: 7443, loadBalancerSourceRanges: [192.0.2.0/24]}
ingress: {enabled: true, className: edge, hosts: [paris.registry.example.com], tlsSecretName: registry-tls}
dns: {enabled: true, addresses: [192.0.2.7, "2001:db8::7"], serverAddresses: [192.0.2.8]}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
serviceAccount: {annotations: {example.com/role: registry}}
containerPorts: {registry: 8443, peer: 8700, metrics: 8100}
resources: {limits: {memory: 2147483648}}
podLabels: {app.kubernetes.io/name: ignored, example.com/identity: "true"}
podAnnotations: {example.com/note: "a: b"}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: registry, operator: Exists}]
extraEnv: [{name: NO_PROXY, value: "*"}]
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /scratch}]
