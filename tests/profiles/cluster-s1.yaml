# The server of two edges.
node: s1
data_dir: s1
cluster:
  bind: 127.0.0.1:18502
  token_file: token
http: { listen: ["127.0.0.1:18500"] }
dns: { listen: ["127.0.0.1:18501"] }
