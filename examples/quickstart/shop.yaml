# A server of the quickstart with an instance of the shop beside it.
data_dir: /var/lib/remora
cluster:
  bind: 0.0.0.0:8300
  # Lists every server, so that one that lost its disk rejoins as a new server of the same cluster.
  join: ["remora-1:8300", "remora-2:8300", "remora-3:8300"]
  expect: 3                       # they wait for each other and found one cluster
http: { listen: ["0.0.0.0:8500"], insecure: true }
dns: { listen: ["0.0.0.0:8600"], insecure: true }
services:
  - name: shop
    port: 8080
    checks:
      - { http: "http://127.0.0.1:8080/", interval: 1s, timeout: 25s }
