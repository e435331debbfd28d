# One release is one region, and each pod is a member of it. See docs/operating/kubernetes.md.

# The region's name. Default: the release's name. It must match `cluster-cli regions`, because new pods join this region.
region: ""
# The number of pods, from 1 to 5. Before you lower it, remove their members with `cluster-cli leave REGION --member NAME`.
replicas: 1
# Latitude and longitude, such as "48.86,2.35".
location: ""
# "auto" derives the timeouts from measured round trips. "lan" and "wan" fix them. Use the same in every region.
raftProfile: auto
# The URL at which clients reach this region. Default: the first host of the Ingress or HTTPRoute, or else the client Service.
publicUrl: ""
# The host:port at which other nodes reach pod 0. Default: its peer Service, inside this Kubernetes cluster.
peerAddress: ""
# Settings of single pods, by number: {1: {peerAddress: "paris-1.peers.example.com:7000"}}
#   member        Default: the region's name for pod 0, and REGION-N for pod N
#   zone          The availability zone that the pod runs in. Needed only if pods share a zone
#   peerAddress   Required for the other pods if pod 0 has one
#   peerService   The annotations, loadBalancerIP and nodePort of the pod's peer Service
pods: {}

image:
  # Replace this with the repository to which you pushed the image.
  repository: images.example.com/longshore
  # Default: the chart's appVersion.
  tag: ""
  # "sha256:…". Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# How a pod with an empty volume gets into a cluster.
bootstrap:
  # A Secret with at least 32 random characters, the same in all regions. With it, the pods create or join the cluster, and
  # replace lost volumes.
  secret: {name: "", key: secret}
  # Peer addresses in other regions. Those of this region are ignored.
  peers: []
  # "init" creates the cluster (in one region only), "join" joins it, and with "manual" pod 0 waits for cluster-cli.
  # "auto" is "manual" without a secret, "join" with peers, and otherwise "init".
  mode: auto
  # init: the regions that must store a push: local, majority, all or a number.
  durability: majority
  # join: vote, and store blobs only while a region is down.
  witness: false
  # init without a secret: a UTC time at most 24 hours ahead, such as "2027-01-31T12:00:00Z". After it, no cluster is created.
  initBefore: ""
  # Without a secret, a pod that joins waits for a join token in this Secret. Default name: longshore-RELEASE-join.
  tokenSecret: {name: "", key: token}

# The first account, which is created once, with the cluster. It has all permissions and the role "operate".
admin:
  username: admin
  # Default name: that of bootstrap.secret.
  passwordSecret: {name: "", key: password}

# A file for `cluster-cli apply -f`, as YAML or as TOML text. Set it in one region only: {policy: [{prefix: /, trash: 30d}]}
settings: null
# A Secret whose keys the settings can name as files, for example in a robot's secret_file.
settingsSecret: {name: ""}
# Delete what the settings do not declare, like `apply --prune`.
settingsPrune: false

# The ConfigMap longshore-RELEASE-cluster, in which the pods record their cluster and its members, and a Role for it.
clusterRecord:
  enabled: true

# Has the API server refuse fewer replicas, for tools that skip the check of `helm upgrade`. Needs Kubernetes 1.30, and the
# permission to create a ValidatingAdmissionPolicy.
scaleDownGuard:
  enabled: false
  # Once the members have left, set this to the new value of replicas.
  confirmedReplicas: 0

tls:
  # A Secret of type kubernetes.io/tls. A renewed certificate needs no restart.
  secretName: ""
  # Serve the certificate of `cluster-cli cert set` instead.
  clusterCertificate: false
  # Accept plain HTTP although there is a certificate, or although the registry is exposed outside Kubernetes.
  allowPlain: false

# The key that encrypts the cluster's keys on the volume.
sealKeySecret: {name: "", key: key}

# Each pod's volume for metadata and, without a bucket, blobs. An upgrade keeps the settings of the first installation.
persistence:
  size: 100Gi
  # Default: the default StorageClass. "-" selects a volume without a class.
  storageClass: ""
  accessMode: ReadWriteOnce
  # Use this PersistentVolumeClaim instead of creating one. Needs replicas: 1.
  existingClaim: ""

bucket:
  # Store blobs under this s3://, gs:// or az:// URL. Give each region its own prefix. Its pods share it.
  url: ""
  endpoint: ""
  region: ""
  # The Azure storage account.
  account: ""
  # A credentials file. For workload identity, leave the name empty and set serviceAccount.annotations.
  credentialsSecret: {name: "", key: credentials}

# Scheduled backups of the metadata and the blobs. Set one destination to turn them on.
backup:
  # A PersistentVolumeClaim other than the node's. With several pods, it must be ReadWriteMany.
  existingClaim: ""
  # Or an s3://, gs:// or az:// URL, with its own settings.
  bucket: ""
  endpoint: ""
  region: ""
  credentialsSecret: {name: "", key: credentials}
  # Encrypts the cluster's keys in a backup. Default: Helm creates one, which Argo CD and `helm template` cannot keep.
  keySecret: {name: "", key: key}
  interval: 6h
  keep: 28

tracing:
  # The URL of an OTLP receiver. Default: no tracing.
  endpoint: ""
  # "grpc" or "http/protobuf".
  protocol: grpc
  sampleRatio: 0.01

# Scan workers, in a Deployment of their own. See docs/operating/scanning.md.
scanner:
  enabled: false
  replicas: 1
  # A robot with the scan permission, and the Secret that holds its secret.
  username: scanner
  passwordSecret: {name: "", key: password}
  # An image with /usr/local/bin/trivy and cp, such as Trivy's own. Pin it by digest.
  trivyImage: ""
  # Default: this region's client Service, or with TLS its public URL.
  registryUrl: ""
  # A CA bundle for that URL.
  caSecret: {name: "", key: ca.crt}
  # Further options of `cluster-cli scan worker`: [--concurrency, "4"]
  extraArgs: []
  # Space for databases and images.
  scratchSize: 150Gi
  resources:
    requests: {cpu: 250m, memory: 1Gi}
  nodeSelector: {}
  tolerations: []

# Any other configuration key, by section: {log: {format: json}, http: {trusted_proxies: [10.42.0.0/24]}}
config: {}
# Keys that name a file, with the Secret that holds it: {storage: {bucket_ca_file: {name: minio-ca, key: ca.crt}}}
configSecrets: {}

# The Service for registry clients. Every Service also takes labels, nodePort, externalTrafficPolicy, loadBalancerIP,
# loadBalancerClass, loadBalancerSourceRanges and ipFamilyPolicy.
service:
  type: ClusterIP
  port: 5000
  annotations: {}

# Each pod's Service for other nodes and cluster-cli. A nodePort or loadBalancerIP here applies only to pod 0.
peerService:
  type: ClusterIP
  port: 7000
  annotations: {}

# config/helm/values has the timeouts and health checks for common load balancers.
ingress:
  enabled: false
  className: ""
  annotations: {}
  # This region's own name first.
  hosts: []
  tlsSecretName: ""
  # The controller serves HTTPS with a certificate that is in no Secret, such as one that the cloud manages.
  controllerCertificate: false

# The spec of a BackendConfig for GKE's Ingress. The chart adds the health check, and links the client Service to it.
backendConfig: {}

# A route of the Gateway API.
httpRoute:
  enabled: false
  # An HTTPS listener: [{name: public, namespace: gateways, sectionName: https}]
  parentRefs: []
  # This region's own name first.
  hosts: []
  annotations: {}
  # The limit for a whole request. "0s" is none, and "" keeps the Gateway's default.
  timeout: 0s
  # Remove the forwarding headers that clients send. AWS's controller refuses that filter.
  removeHeaders: true
  # The Gateway speaks TLS to the pods, for example because of your BackendTLSPolicy.
  backendTls: false

# The built-in GeoDNS server.
dns:
  enabled: false
  # The IP addresses at which clients reach this region's registry.
  addresses: []
  # The IP addresses at which resolvers reach the DNS Service.
  serverAddresses: []
  # Give TCP a second Service, if a load balancer cannot have both protocols. They share service.loadBalancerIP.
  separateTcpService: false
  service:
    type: LoadBalancer
    port: 53
    # GeoDNS and its rate limit need the resolver's address.
    externalTrafficPolicy: Local
    annotations: {}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The same in all regions of a cluster, and different for each cluster.
  job: longshore
  interval: 15s
  labels: {}

# Keeps other pods from reading the metrics. Both lists have the format of `from` in a NetworkPolicy.
networkPolicy:
  enabled: true
  # Who may reach the metrics port. Empty: no pod.
  metricsFrom:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  # Who may reach the registry, peer and DNS ports. Empty: everyone.
  from: []

podDisruptionBudget:
  enabled: true
  # "region" covers this release's pods. "namespace" covers every Longshore pod in the namespace, so that drains take one
  # node at a time: set it in one release, and disable the budget in the others.
  scope: region
  maxUnavailable: 1

serviceAccount:
  create: true
  name: ""
  annotations: {}

maintenance:
  # Stop every pod.
  enabled: false
  # Run longshore-node once with these arguments, in a Job that has a pod's volume and configuration: [compact]
  args: []
  # The number of that pod.
  pod: 0

# Use "::" in an IPv6 or dual-stack cluster.
listenAddress: 0.0.0.0
containerPorts: {registry: 5000, peer: 7000, metrics: 5100, dns: 5353}
clusterDomain: cluster.local
# Default: longshore-RELEASE. A new name means a new, empty volume.
fullnameOverride: ""

resources:
  requests: {cpu: 250m, memory: 512Mi}
# A start may have to check or migrate the metadata.
startupProbe: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 900}
livenessProbe: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2}
# At least 65 more than config.shutdown.lame_duck.
terminationGracePeriodSeconds: 100

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise the kubelet changes the mode of every blob at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Default with several pods: prefer different zones.
topologySpreadConstraints: []
# Default: prefer a machine without another Longshore pod.
affinity: {}
# Run before the node, for example to copy a credential helper into one of extraVolumes. Each gets securityContext
# unless it has its own. The maintenance Job runs them too.
initContainers: []
extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
