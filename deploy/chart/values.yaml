# Your image: it has `stretto` on its PATH, and can import the service. Both names are required.
image:
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces the release's name in all names, as a subchart needs. Another name is another cluster.
fullnameOverride: ""

# These three, with that name, identify the cluster. An upgrade cannot change them.
service: stretto.apps.kv:KeyValueStore
protocol: adaptive
replicas: 3

# Runs no pod, and keeps the volumes.
stopped: false

# Before an upgrade, a hook runs `stretto deploy --check` with the new image. To accept the harm that
# it prints, give the OLD_NEW that it names, in quotes. That covers this edit, and not the way back.
accept: ""

# An existing Secret with the entries cluster.keys and http-token. Default: RELEASE-keys.
secretName: ""

# Further tables of cluster.toml. These timeouts allow 25 ms for a round trip with a disk sync at
# each end, for network volumes and shared nodes. `stretto check` measures yours.
settings: |
  [timeouts]
  sync_patience_ms = 25
  sync_interval_ms = 50
  sync_timeout_ms = 100
  retransmit_ms = 50
  client_retransmit_ms = 100
  view_change_timeout_ms = 250
  leader_timeout_ms = 500

# Further options of `stretto replica`, such as [--restore, /data/orders.backup].
extraArgs: []

# Each replica's volume. To enlarge one later, edit its PersistentVolumeClaim.
storage:
  size: 10Gi
  className: "" # the default class

# Near the memory limit, the cluster refuses writes that grow the state. Avoid a CPU limit:
# throttling delays heartbeats.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 1Gi }

# "required" gives each replica its own node. "preferred" also fits a trial on one node.
antiAffinity: required

# The time for a replica's final checkpoint.
terminationGracePeriodSeconds: 600

clusterDomain: cluster.local

# IPv6 if the pods have no IPv4 addresses. Keep IPv4 if they have both.
ipFamily: IPv4

# For all pods.
env: []
nodeSelector: {}
tolerations: []
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  # Otherwise each mount changes every file, and the replica takes its data for a copy.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

gateways:
  # `stretto gateway`, behind the Service RELEASE-http.
  http:
    enabled: false
    replicas: 2
    port: 8080
    # An existing Secret with the entries gateway.keys and password. Default: RELEASE-gateway.
    secretName: ""
    # An existing Secret of the type kubernetes.io/tls. Required unless `insecure` is set.
    tlsSecretName: ""
    insecure: false
    # Further options, such as [--allow-host, orders.example.com] for an Ingress.
    extraArgs: []
    resources:
      requests: { cpu: 100m, memory: 256Mi }
      limits: { memory: 512Mi }
  # `stretto redis`, behind the Service RELEASE-redis. It needs the service
  # stretto.redis.store:RedisStore.
  redis:
    enabled: false
    replicas: 2
    port: 6379
    secretName: ""
    tlsSecretName: ""
    insecure: false
    extraArgs: []
    resources:
      requests: { cpu: 100m, memory: 256Mi }
      limits: { memory: 512Mi }
