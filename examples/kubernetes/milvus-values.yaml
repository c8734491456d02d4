# Values for Milvus's chart, with Remora in place of Bitnami's etcd. In its requirements.yaml, replace
# the dependency `etcd` by this one, and run `helm dependency update`:
#
#   - { name: remora, alias: etcd, version: 0.6.0, repository: "file://PATH/charts/remora", condition: etcd.enabled }
#
# Milvus then reaches each server at RELEASE-etcd-N.RELEASE-etcd-headless.NAMESPACE.svc.cluster.local:2379.
etcd:
  image:
    repository: registry.example/remora
    tag: "0.5.0"
  # The servers hold all keys in memory. The default limit of 1Gi is below Milvus's quota.
  resources:
    limits: { memory: 32Gi }

  # The rest repeats Milvus's own values, which need no change.
  name: etcd
  replicaCount: 3
  pdb:
    create: false
  service: { type: ClusterIP, port: 2379, peerPort: 2380 }
  auth:
    rbac: { enabled: false, create: false }
    token: { enabled: false }
  persistence: { enabled: true, storageClass: null, accessMode: ReadWriteOnce, size: 10Gi }
  livenessProbe: { enabled: true, timeoutSeconds: 10 }
  readinessProbe: { enabled: true, periodSeconds: 20, timeoutSeconds: 10 }
  # Remora compacts by age, not by revisions: it keeps `limits.history`, one hour by default.
  autoCompactionMode: revision
  autoCompactionRetention: "1000"
  extraEnvVars:
    - { name: ETCD_QUOTA_BACKEND_BYTES, value: "4294967296" }
    # These two have no effect: Remora's timing is not configurable.
    - { name: ETCD_HEARTBEAT_INTERVAL, value: "500" }
    - { name: ETCD_ELECTION_TIMEOUT, value: "2500" }
