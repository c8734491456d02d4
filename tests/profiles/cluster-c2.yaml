# An edge in zone b.
node: c2
role: edge
meta: { zone: b }
cluster:
  join: ["127.0.0.1:18502"]
  token_file: edge-token
http: { listen: ["127.0.0.1:18540"] }
dns: { listen: ["127.0.0.1:18541"] }
