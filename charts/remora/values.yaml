# The image of the servers. There is no public one: build it, and push it to your registry.
image:
  repository: remora
  tag: "0.1.0"
  pullPolicy: IfNotPresent

# The number of servers, which must be odd. The cluster bootstraps with as many voters. To change it later, see
# "Remove a server" in docs/operations.md: fewer means votes first, then servers.
replicas: 3

# Each server's log and snapshots.
storage:
  size: 1Gi
  # Empty: the cluster's default class.
  className: ""

resources:
  requests: { cpu: 100m, memory: 64Mi }
  limits: { memory: 1Gi }

# `limits` of the servers' remora.yaml. `quota` bounds the size of all keys and their history. It is
# read when the cluster bootstraps. Each server holds all of it in memory, and the log beside it. If
# the keys may fill the quota and are rewritten, set at most an eighth of the memory limit.
limits:
  quota: 128MiB

# HTTP and DNS are served without TLS inside the pod network. The chart renders only after you confirm
# this.
insecure: false

# Names of Secrets whose key `token` holds a join token. `remora join-token --offline` prints two: the
# first is for the servers only, the second for sidecars.
tokens:
  serverSecret: ""
  edgeSecret: ""

# Lines added to the servers' remora.yaml as they are, for example `datacenter: dc2`. Sections that
# the chart writes itself (cluster, http, dns, limits) must not be repeated.
extraConfig: ""

# An app with an agent as a native sidecar (Kubernetes 1.29 or later), to copy from.
sidecarExample:
  enabled: false
  replicas: 2
  image: busybox
