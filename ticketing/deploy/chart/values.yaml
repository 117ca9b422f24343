# docs/operations/kubernetes.md describes the procedures.

# An image built from the project's Dockerfile, such as registry.example/ticketing:1. Required.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# 3 or 5, or 1 for a standalone node. Raising it from 3 to 5 resizes the cluster. Before you lower it, run
# `ticketing resize --nodes 3 --remove 4 --remove 5` in the admin pod.
nodes: 3

# Tables of node.toml (docs/reference/configuration.md). A change restarts the nodes one at a time.
# A first install turns cluster.auto_recover on, unless you set it to false here.
# With cluster.recover_with: majority, it does not need every node (docs/operations/quorum-loss.md).
settings:
  node:
    # How long a node waits, outside a rollout, while the others cannot do without it. Then it saves its state,
    # so keep this well below the shortest notice that a worker gives, which is 15 s on some spot workers.
    stop_wait_s: 5

# How long a rollout waits for a node that the majority needs. The node then saves its state and stops, and the cluster
# pauses until it has resumed. From 120, which leaves time for the alert, to 86400. The pods' grace period is this value
# plus stop_wait_s plus 35 s, and a change restarts them.
# Where pod tokens expire after an hour, a longer wait ends up to 75 s late, and sees neither a second deletion nor a
# worker's shutdown.
rolloutWaitSeconds: 600
# Ends that wait when the node's worker begins to shut down, so that the node can save in time. Turn it on for spot
# workers. It works only if the kubelet reports the shutdown, which needs shutdownGracePeriod and
# shutdownGracePeriodCriticalPods in the kubelet's configuration. Both are 0, or off, by default. The first minus
# the second is the time that the node gets to save its state.
# It adds a ClusterRole that can read the workers, so whoever installs the chart needs the right to create one.
watchWorkerShutdown: false

# Set no CPU limit, because a throttled node misses heartbeats.
# The memory limit holds all that the default limits admit, because nodes that run out together lose every lock.
# Before you lower it, lower settings.limits.keys; see "Size a cluster" in the manual.
resources:
  requests: {cpu: "1", memory: 512Mi}
  limits: {memory: 6Gi}

# Each node's volume. Kubernetes cannot change these after the install.
storage:
  size: 1Gi
  # Empty selects the default storage class.
  className: ""

# `hosts` gives each node its own worker. `zones` also spreads the nodes evenly over the zones.
# `none` lets nodes share a worker, whose failure can then lose all locks.
spread: hosts
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Leaves runAsUser, runAsGroup and fsGroup out of podSecurityContext, because OpenShift assigns them.
openShift: false
# Applies to every pod.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  runAsNonRoot: true
  fsGroup: 10001
  # The default would change the group and mode of every file at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

clusterDomain: cluster.local
# Replaces the prefix of all names, which is RELEASE-ticketing, or the release name if that contains "ticketing".
fullnameOverride: ""

# Writes the cluster's ID into the client Secrets, so that applications use no node of another cluster. The libraries
# of 2.0 reject that key, so set this to false if any application has one. Only the first install reads this value.
# Later, run `ticketing config add-id` in the admin pod.
clientId: true

credentials:
  # A Secret with the keys client-token, admin-token and peer-secret. Only the first install reads it.
  # If this is empty, the admin pod generates them.
  existingSecret: ""

tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt, as cert-manager writes it. Set it at the first install or never.
  # If this is empty, the admin pod creates a CA.
  existingSecret: ""
  # A bundle of root certificates that replaces ca.crt of that Secret. Use it if the issuer is an intermediate CA whose
  # root cert-manager does not have. Name either a ConfigMap or a Secret, and its key. A change restarts the pods.
  roots:
    configMap: ""
    secret: ""
    key: ca.crt

# The pod that maintains the Secrets and certificates, and in which operators run commands.
admin:
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# Serves locks over HTTPS on port 8225 of the Service PREFIX-gateway.
gateway:
  enabled: false
  replicas: 2
  # A Secret with the keys tls.crt and tls.key. If this is empty, the cluster's CA issues a certificate.
  # The name PREFIX-gateway is reserved for the chart's own Secret.
  tlsSecret: ""
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 1Gi}
  nodeSelector: {}
  tolerations: []

# A ServiceMonitor and a PrometheusRule. They need the Prometheus Operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects both.
  labels: {}
  # The job label, by default the prefix of the names. Each cluster in one Prometheus needs its own.
  job: ""
  # Where you host the manual's page of runbooks. Each alert links to it.
  runbookUrl: ""

# Limits incoming connections. The release's own pods can always connect. Both lists hold NetworkPolicy peers.
networkPolicy:
  enabled: false
  # Who may reach the client port and the gateway. The default is every pod in the namespace.
  clients:
    - podSelector: {}
  # Who may reach the admin API, such as Prometheus.
  operators: []
