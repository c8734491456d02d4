# FULLNAME below is RELEASE-remora. README.md has a table of all values.

# There is no public image: build it, and push it to your registry.
image:
  registry: ""
  repository: remora
  tag: "0.5.0"
  # Takes the place of the tag, for example sha256:0123...
  digest: ""
  pullPolicy: IfNotPresent
# Names of Secrets, or entries with `name`.
imagePullSecrets: []

# With the name `etcd`, or as a dependency with that alias, the objects are named as in Bitnami's
# etcd chart: RELEASE-etcd and RELEASE-etcd-headless.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

servers:
  # false installs nothing. Use it in a chart that only needs the template `remora.sidecar`.
  enabled: true

# The number of servers, which must be odd. The number of voters follows it.
replicas: 3

# Hook Jobs that change the number of voters before and after `replicas` changes.
resize:
  enabled: true
  timeout: 4m

# true turns off ACLs and etcd's authentication: every pod can read, write and administer everything.
insecure: false

# Names of existing Secrets whose key `token` holds a join token. If a name is empty, a hook Job
# creates FULLNAME-server-token or FULLNAME-edge-token. Generated Secrets are never changed or deleted.
tokens:
  serverSecret: ""
  edgeSecret: ""

acl:
  # An existing Secret whose key `token` holds the management token, a UUID.
  # Empty: FULLNAME-management-token is generated.
  existingSecret: ""
  # Callers without a token may look up services and nodes, also by DNS.
  anonymousLookups: true
  # Mounts the servers' service account token, with which a JWT auth method fetches the API server's keys.
  serviceAccountLogin: false

# Authentication of the etcd API, with the names of Bitnami's etcd chart.
auth:
  rbac:
    # false lets callers without credentials do what Consul's default policy `allow` does: read and
    # write keys and the catalog, and change Raft's peers. Join tokens, ACLs and snapshots stay closed.
    create: true
    # An existing Secret with the password of the user root. Empty: FULLNAME-root-password is generated.
    existingSecret: ""
    existingSecretPasswordKey: ""
    # The password itself, in place of a Secret.
    rootPassword: ""

# TLS for the HTTP and etcd APIs. Agents always use mutual TLS among themselves.
tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it.
  existingSecret: ""
  # A name in the certificate that resolves to the Service. The chart's Jobs connect to it, and
  # etcd's member list has it.
  # Empty: FULLNAME.NAMESPACE.svc.
  serverName: ""
  # Clients must present a certificate of ca.crt. Probes and metrics move to the plain port 8502.
  clientAuth: false
  # A Secret like existingSecret, with the Jobs' client certificate. Empty: they use the servers'.
  clientSecret: ""

networkPolicy:
  enabled: false
  # Peers (podSelector, namespaceSelector, ipBlock) that may reach each port, besides the chart's own
  # pods. Empty: the pods of this namespace. `[{namespaceSelector: {}}]` allows all namespaces.
  apiFrom: []
  dnsFrom: []
  # If this is empty, the sidecars' namespaces are admitted too, and with `agentService`, every address.
  agentsFrom: []
  # Further ingress rules.
  extraIngress: []

# `limits` of the servers' remora.yaml. `quota` bounds the size of the data, and is read when the
# cluster bootstraps. Size the servers for it as docs/reference/capacity.md says.
# With `quota: null`, it follows what they can hold.
limits:
  quota: 128MiB

# The name of this datacenter, which sidecars inherit. Empty: the cluster's, by default dc1.
datacenter: ""
# Links to other datacenters, nearest first. README.md lists their settings.
#   - name: dc2
#     http: ["https://s1.dc2.example:8501"]
#     existingSecret: dc2-link   # with the keys ca.crt and token
datacenters: []

# Keys of the servers' remora.yaml, merged over the chart's own. A change rolls the servers.
config: {}
# The same as YAML text.
extraConfig: ""

# Each server's log and snapshots.
storage:
  # false uses an emptyDir: the data is lost when most of the pods are deleted at once.
  enabled: true
  size: 1Gi
  # Empty: the cluster's default class. "-": no class.
  className: ""
  accessModes: [ReadWriteOnce]
  annotations: {}

# An init container that runs as root and gives the volume to the servers' user, for volumes that
# ignore fsGroup, such as hostPath. It does not pass Pod Security `restricted`.
volumePermissions:
  enabled: false
  image: busybox

resources:
  requests: { cpu: 100m, memory: 64Mi }
  limits: { memory: 1Gi }

service:
  type: ClusterIP
  ports: { http: 8500, etcd: 2379, dns: 53 }
  # For the types NodePort and LoadBalancer. 0: Kubernetes chooses.
  nodePorts: { http: 0, etcd: 0, dns: 0 }
  clusterIP: ""
  ipFamilyPolicy: ""
  externalTrafficPolicy: ""
  loadBalancerSourceRanges: []
  labels: {}
  annotations: {}

# The Service FULLNAME-agents, which agents outside Kubernetes put into `join`. It has only port 8300,
# which uses mutual TLS.
agentService:
  enabled: false
  type: LoadBalancer
  # 0: Kubernetes chooses.
  nodePort: 0
  annotations: {}
  loadBalancerSourceRanges: []

serviceAccount:
  create: true
  # Empty: FULLNAME, or `default` if none is created.
  name: ""
  annotations: {}

# For all pods of the chart. Where the platform assigns the user (OpenShift), set
# `podSecurityContext.enabled: false`: that leaves out user and groups.
podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
  # Otherwise every start makes the agent's keys readable by the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
# `enabled: false` leaves only what Pod Security `restricted` requires.
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

podLabels: {}
podAnnotations: {}
# These three also apply to the Jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# One server for each node: `soft` prefers it, `hard` requires it, "" does neither.
podAntiAffinityPreset: soft
# Merged over the preset.
affinity: {}
# An entry without a labelSelector gets that of the servers.
topologySpreadConstraints: []
pdb:
  create: true
  maxUnavailable: 1

# A stopping server serves this long after its readiness probe has failed, until the Service has moved its clients.
preStopSeconds: 5
terminationGracePeriodSeconds: 30
# A server that waits for the others is restarted each hour, which is harmless.
startupProbe: { enabled: true, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 1800 }
livenessProbe: { enabled: true, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
readinessProbe: { enabled: true, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3 }

extraEnvVars: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

# The pods of the hook Jobs and of the backups.
jobs:
  # Unless you change these, the servers' memory limit applies: the restore of etcd's snapshot holds as much data.
  resources:
    requests: { cpu: 50m, memory: 32Mi }
  podLabels: {}
  podAnnotations: {}

# A CronJob FULLNAME-backup that writes remora-YYYYMMDDTHHMMSSZ.snap to a volume.
backup:
  enabled: false
  schedule: "0 3 * * *"
  # The number of files to keep.
  keep: 7
  # A Secret whose `key` encrypts the agents' CA in all backups. Empty: they lack the CA.
  keySecret: ""
  # Empty: the claim FULLNAME-backup is created. It is kept when the release is uninstalled.
  existingClaim: ""
  size: 5Gi
  className: ""

# Restores a backup at installation, unless the cluster already has data.
restore:
  enabled: false
  # The claim with the backups. Empty: that of `backup`.
  existingClaim: ""
  # A file or directory in the claim. Of a directory, the newest backup is restored.
  path: ""

# The first two need the Prometheus Operator. The dashboard is a ConfigMap for Grafana's sidecar.
metrics:
  podMonitor:
    enabled: false
    interval: 30s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  dashboard:
    enabled: false
    labels: { grafana_dashboard: "1" }

# In sidecars and in the sync, a name means the service of the pod's or Service's own namespace. The
# catalog lists `web` of the namespace team-a as web--team-a, and that of `default` as web.
# With false, all namespaces share their names. A change renames the services as pods are replaced.
separateNamespaces: false

# Adds a sidecar to each pod in `sidecar.namespaces` that has the annotation remora.io/services,
# remora.io/upstreams or remora.io/config. It needs the API MutatingAdmissionPolicy.
inject:
  enabled: false

# Registers the endpoints of Services that have the label remora.io/service: NAME.
sync:
  enabled: false
  # The instances belong to the node kubernetes-CLUSTER. Each Kubernetes cluster needs its own name.
  cluster: ""
  # Empty: the release's namespace. ["*"]: all.
  namespaces: []
  # A ClusterRole in place of a Role in each namespace, so that they may be created later.
  # ["*"] implies it, and so does `inject.enabled` if other namespaces are listed.
  clusterRole: false
  # A Secret whose key `token` holds a join token, which may limit the names. Empty: the edges'.
  tokenSecret: ""

# Injected sidecars, and the template `remora.sidecar`.
sidecar:
  # Each empty part is that of `image`, but a tag here also replaces its digest. For one injected pod,
  # the annotation remora.io/image replaces the whole reference.
  image: { registry: "", repository: "", tag: "", digest: "", pullPolicy: "" }
  # How the template's sidecars join: `token` or `serviceAccount`. Injected ones use the latter.
  auth: token
  # Where a service account may join, and register the service of its name.
  # Empty: the release's namespace.
  namespaces: []
  # A label selector in place of that list: `{matchLabels: {remora: enabled}}`. It needs `inject.enabled`.
  namespaceSelector: {}
  # The key prefixes that an account's sidecars may read: `{shop/web: [web/, shared/]}`.
  keys: {}
  # The ConfigMap in the pod's namespace that identifies the servers. Empty: FULLNAME-root.
  rootConfigMap: ""
  # The value of its key `root`, which is not secret. With it, the namespace needs no ConfigMap.
  root: ""
  # HOST:PORT of the servers. Empty: those of this release.
  join: ""
  resources:
    requests: { cpu: 50m, memory: 32Mi }
    limits: { memory: 256Mi }

# The Deployment FULLNAME-sidecar-example: the service `web` with an agent as a native sidecar
# (Kubernetes 1.29 or later), to copy from.
sidecarExample:
  enabled: false
  replicas: 2
  image: busybox
