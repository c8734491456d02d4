# The agent's config. After a change: systemctl reload remora
# `remora status` names the settings that need a restart.

data_dir: /var/lib/remora

# This agent starts a cluster of its own. To join one, name its servers and the file with the token
# that `remora join-token` has printed at one of them:
#
# cluster:
#   join: ["10.0.0.1:8300"]
#   token_file: /etc/remora/token

# What runs on this machine:
#
# services:
#   - name: web
#     port: 8080
#     checks: [{ http: "http://127.0.0.1:8080/health" }]
