apiVersion: v2
name: remora
description: Service discovery and a key-value store with the APIs of Consul and etcd
type: application
version: 0.6.0
appVersion: "0.5.0"
keywords: [service-discovery, consul, etcd]
