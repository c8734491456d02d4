# Values for APISIX's chart, with Remora in place of Bitnami's etcd. In its Chart.yaml, replace the
# dependency `etcd` by this one, and run `helm dependency update`:
#
#   - { name: remora, alias: etcd, version: 0.6.0, repository: "file://PATH/charts/remora", condition: etcd.enabled }
#
# APISIX then reaches the servers at RELEASE-etcd.NAMESPACE.svc.cluster.local:2379.
etcd:
  image:
    registry: registry.example
    repository: remora
    tag: "0.5.0"

  # The rest repeats APISIX's own values, which need no change.
  replicaCount: 3
  service:
    port: 2379
  auth:
    rbac:
      # For a login, set this to true, and set rootPassword.
      create: false
  containerSecurityContext:
    enabled: false
  autoCompactionMode: periodic
  autoCompactionRetention: 1h
