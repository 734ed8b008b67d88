# The defaults start a secured cluster of three brokers on a machine with two cores. See docs/operations/kubernetes.md.

# The prefix of all resource names. Default: the release name, followed by `-tidemark` unless it contains that word.
fullnameOverride: ""

image:
  repository: tidemark
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of brokers. Pod N has node ID N + 1. Drain a broker before you remove it.
replicas: 3
# How many of the first brokers are also controllers: 1, 3 or 5. `auto` is 3, or 1 with fewer than three brokers. Before you
# lower it, run `tidemark cluster remove-controller`.
controllers: auto
# Whether an upgrade starts `tidemark partition balance` if a broker has no replicas, as after scaling up.
balanceNewBrokers: true

# The pause between two pods of a rolling restart. A client that connects just as a pod disappears gets no response, and
# librdkafka retries only after 30 seconds. Until then the next broker should not hand its partitions to that pod.
minReadySeconds: 30

# Broker settings, such as `default_partitions: 6`. See docs/operations/settings.md. A change causes a rolling restart.
settings:
  log_format: json

# The settings that topics inherit unless they have their own, such as `retention_ms: 3d`. A change causes a rolling restart.
topicDefaults: {}
# An upgrade whose `topicDefaults` can delete records of existing topics is refused, and prints the code to put here.
confirmTopicDefaults: ""

# How long the audit topic keeps events, such as `365d`, and up to which size. Default: the brokers' own defaults.
audit:
  retention: ""
  retentionBytes: ""

# Kubernetes does not allow changing these after installation.
storage:
  size: 20Gi
  # Default: the cluster's default StorageClass.
  className: ""

# Continuous backup and tiered storage. See docs/operations/backup-and-restore.md.
bucket:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Empty disables it.
  url: ""
  # The recovery point objective, and how long deleted records can be restored.
  lag: 5m
  keepDeleted: 7d
  # A Secret whose keys become the brokers' environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # Variables that are not secret, such as `AWS_REGION: eu-west-1`.
  env: {}
  # A Secret whose entry `key` becomes `bucket_key_file`, so that the backup includes the users' credentials, encrypted.
  # Keep a copy outside Kubernetes.
  existingKeySecret: ""

# An existing ServiceAccount for the brokers, through which workload identity grants access to the bucket.
serviceAccountName: ""

resources:
  requests: {cpu: 200m, memory: 512Mi}
  # The page cache counts against the limit, so more memory serves more reads without the disk.
  limits: {memory: 2Gi}

tls:
  # Enables TLS, authentication and ACLs. If false, any client can do anything.
  enabled: true
  # A Secret with the key `cluster.pem`, from `tidemark cluster secure`. Default: the chart generates the cluster CA.
  # Required with `helm template` and Argo CD, which would generate a new CA every time.
  existingCaSecret: ""
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`, which brokers present to clients instead of their own certificates.
  existingCertificateSecret: ""
  # Or have cert-manager issue that certificate.
  certManager:
    # For example {name: company-ca, kind: ClusterIssuer}. The issuer must accept the names of Kubernetes Services.
    issuerRef: {}
    # Names to add to those of the Services and of `external`.
    dnsNames: []
  # Secrets with further files for `security_dir`, such as `client-ca.crt` for mTLS or `token-issuer.toml` for OAuth.
  extraSecrets: []

# SASL/SCRAM users. Their ACLs are set to exactly these on every upgrade, and a user that you remove is deleted.
users: {}
  # shop:
  #   produce: ["orders*"]
  #   consume: [prices]
  #   groups: [checkout]             # in addition to `shop` and `shop-*`
  #   allow: [describe cluster]
  #   admin: false
  #   existingSecret: shop-password  # with the key `password`; default: the chart generates a Secret

# Topics are created, extended and reconfigured, but never deleted.
topics: {}
  # orders:
  #   partitions: 6
  #   replicationFactor: 3           # applies only when the topic is created
  #   settings: {retention_ms: 30d}
# A change of `topics` that can delete existing records, or move the keys of a compacted topic, is refused and prints the code to put here.
confirmTopicChanges: ""

mirrors:
  # A Secret with the files that describe the sources of mirrors, such as `kafka.properties` and its key stores. It becomes
  # `sources_dir`, and changes to it need no restart.
  existingSourcesSecret: ""
  # Secrets with further files for that directory, such as the key stores that a Kafka operator renews. File names must be unique.
  extraSecrets: []

# Access from outside Kubernetes, through a Service for each broker and one for bootstrapping.
external:
  enabled: false
  # NodePort or LoadBalancer.
  type: NodePort
  # The host at which clients reach each broker, in the order of the pods.
  hosts: []
  # Or a DNS domain in which each pod's name resolves. Without either, NodePort uses the IP address of the pod's machine.
  domain: ""
  # NodePort: the bootstrap port. Node ID N uses this port plus N.
  nodePort: 31090
  # LoadBalancer: the port of every Service, and the client networks that may connect.
  port: 9094
  loadBalancerSourceRanges: []
  # Default: Cluster for NodePort with `hosts` or `domain`, otherwise Local, which preserves the client's IP address.
  externalTrafficPolicy: ""
  annotations: {}

rack:
  # The node label whose value becomes a broker's `rack`. Empty disables rack awareness. Unless Kubernetes copies the label to
  # pods (zone and region, from version 1.35), Helm needs permission to list nodes.
  nodeLabel: topology.kubernetes.io/zone

# `required` never places two brokers on one machine; use it in production. `preferred` does so if there is no other choice.
antiAffinity: preferred
# Whether pods must be spread evenly over the values of `rack.nodeLabel`: `required` or `preferred`.
rackSpread: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# `helm template` gives the Jobs random names, so that `kubectl apply` runs them again. For reproducible output, set this to
# something that differs at each apply, such as a commit ID.
jobNameSeed: ""

# Makes the generated CA and passwords ordinary resources of the release, as `helm install --no-hooks` and Argo CD's
# `ignoreDifferences` need. `helm rollback` then brings back old ones.
secretsInRelease: false

podDisruptionBudget:
  enabled: true

monitoring:
  # Labels for the resources below, by which the Prometheus Operator selects them.
  labels: {}
  serviceMonitor:
    enabled: false
    interval: 15s
    # With TLS, the chart creates the user `prometheus`. This Secret replaces its generated `username` and `password`.
    existingSecret: ""
  # The alerts cover all clusters that a Prometheus scrapes, so enable them in only one release.
  prometheusRule:
    enabled: false
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
