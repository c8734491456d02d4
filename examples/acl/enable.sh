#!/usr/bin/env bash
# Enables ACLs: afterwards anyone may look up services, and everything else needs a token.
# Uses the agent at REMORA_HTTP_ADDR (127.0.0.1:8500), and prints each token with its name.
set -euo pipefail

secret() { awk '$1 == "SecretID:" { print $2 }'; }

remora acl enable > /dev/null
# The first call gets the management token, which permits everything.
REMORA_TOKEN=$(remora acl bootstrap | secret)
export REMORA_TOKEN

# Callers without a token: read services and nodes, over DNS and HTTP, and nothing else.
remora acl policy create --name lookup --rules - > /dev/null <<'HCL'
service_prefix "" { policy = "read" }
node_prefix    "" { policy = "read" }
HCL
remora acl token update --accessor-id 00000000-0000-0000-0000-000000000002 --policy-name lookup > /dev/null

# The app of the service `web`: registers that service, on any agent, and no other.
WEB=$(remora acl token create --description web --service-identity web | secret)

# The shop: reads and writes keys below `shop/`, with locks and elections; its secrets are read-only.
remora acl policy create --name shop --rules - > /dev/null <<'HCL'
key_prefix     "shop/"        { policy = "write" }
key_prefix     "shop/secret/" { policy = "read" }
session_prefix ""             { policy = "write" }
HCL
SHOP=$(remora acl token create --description shop --policy-name shop | secret)

echo "management $REMORA_TOKEN"
echo "web $WEB"
echo "shop $SHOP"
