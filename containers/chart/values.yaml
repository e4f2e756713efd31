# The manual describes the chart in docs/helm.md.

# standalone, replicated or cluster.
mode: replicated
# The nodes of each shard, including its primary. Ignored in standalone mode.
members: 3
# The shards of a cluster. Ignored in the other modes.
shards: 3
# Acknowledge a write only once a replica has it. Needs three members and persistence.
synchronous: false
# The name of the Service, and the prefix of all other names. Empty derives it from the release.
fullnameOverride: ""

image:
  # Your build of containers/Dockerfile.
  repository: ringfort
  tag: latest
  # sha256:..., which replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

auth:
  enabled: true
  # If this and existingSecret are empty, the chart generates a password.
  password: ""
  existingSecret: ""
  existingSecretKey: password

tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # Require a certificate from clients too.
  authClients: false

persistence:
  enabled: true
  # With a tier, at least three times the sum of maxmemory and tier.size.
  size: 8Gi
  # Accept a smaller size, as for an installed release whose claims you have resized.
  skipSizeCheck: false
  # Empty selects the default class.
  storageClass: ""
  # always, everysec or no. Empty selects always if synchronous, and otherwise everysec.
  appendfsync: ""

tier:
  # Keeps this much of cold values on disk, such as 20gb. Empty turns the tier off.
  size: ""
  # Do not request that size as ephemeral-storage for a tier on the host's disk.
  skipStorageRequest: false
  volume:
    # Use a generic ephemeral volume, sized from tier.size, instead of the host's disk.
    enabled: false
    # Empty selects the default class. Prefer one of local SSDs.
    storageClass: ""

# The resources of a data node. A CPU limit determines its number of workers.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}
# maxmemory, as a percentage of the memory limit. 0 leaves it to config.
maxmemoryPercent: 75
# Further directives for the data nodes, one per line.
config: ""

# The milliseconds after which an unresponsive primary is replaced.
failureTimeoutMs: 5000
# A stopping primary tries to hand over for half of this time.
terminationGracePeriodSeconds: 300

proxy:
  # Adds proxies to a cluster. The replicated mode always has them.
  enabled: false
  replicas: 2
  resources:
    requests: {cpu: 250m, memory: 128Mi}
  # Further directives for the proxies, one per line.
  config: ""

sentinel:
  # The size of each sentinel's volume, if persistence is enabled.
  size: 1Gi
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# The Jobs that resize a cluster, take backups and restore them.
jobs:
  # Options for `ringfort cluster rebalance`, such as [--by, memory].
  rebalanceOptions: []
  # Lets a resize move slots to a shard that must evict keys for them.
  allowEviction: false
  resources:
    requests: {cpu: 100m, memory: 128Mi}

service:
  type: ClusterIP
  port: 6379
  annotations: {}

spread:
  topologyKey: kubernetes.io/hostname
  # Leave a pod pending rather than place it with another member of its shard.
  required: false

podDisruptionBudget:
  enabled: true

# In cluster mode, restricts the cluster bus, which has no password, to the cluster's nodes.
networkPolicy:
  enabled: true

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

backup:
  enabled: false
  # The PersistentVolumeClaim that stores the backups.
  existingClaim: ""
  schedule: "0 3 * * *"
  # The number of backups to keep.
  keep: 7

# The pods do not use the Kubernetes API, so they get no token.
serviceAccount:
  create: false
  # Empty selects the Service's name if create is set, and otherwise the namespace's default.
  name: ""
  annotations: {}

# Added to the rules of spread. Jobs get only the nodeAffinity.
affinity: {}

# These apply to all pods.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 6379
  runAsGroup: 6379
  fsGroup: 6379
  fsGroupChangePolicy: OnRootMismatch
  # This profile blocks io_uring, so the pods use epoll. See docs/containers.md to allow it.
  seccompProfile: {type: RuntimeDefault}
