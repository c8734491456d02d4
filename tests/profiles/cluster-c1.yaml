# An edge in zone a.
node: c1
role: edge
meta: { zone: a }
cluster:
  join: ["127.0.0.1:18502"]
  token_file: edge-token
http: { listen: ["127.0.0.1:18520"] }
dns: { listen: ["127.0.0.1:18521"] }
