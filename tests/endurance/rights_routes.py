"""Classifies every route: it returns rows, stays open, or does neither.

A request is a path, or a tuple of method, path and body. All that callers may not read has the
word `covert` in it: see `rights.plant`.
"""

from harness.wait import require

from .memory_load import encode
from .memory_routes import list_routes

NODE_ID = "abcdef01-0000-4000-8000-000000000000"
KEYS = {"key": encode("app/"), "range_end": encode("app0")}
QUEUE = {"name": encode("app/queue")}


def transaction(kind, verb, **fields):
    return ("PUT", "/v1/txn", [{kind: {"Verb": verb, **fields}}])


def gateway(path, **body):
    return ("POST", f"/v3/{path}", body)


# Each of these shows hidden rows to a management token.
ROWS = [
    "/v1/kv/app/?recurse",
    "/v1/kv/app/?keys",
    "/v1/health/service/web",
    "/v1/health/service/db",
    "/v1/health/checks/web",
    "/v1/health/node/far",
    "/v1/health/node/{agent}",
    "/v1/health/state/any",
    "/v1/catalog/service/web",
    "/v1/catalog/services",
    "/v1/catalog/nodes",
    "/v1/catalog/node/far",
    "/v1/catalog/node/{agent}",
    "/v1/catalog/node-services/{agent}",
    "/v1/internal/ui/nodes",
    "/v1/agent/services",
    "/v1/agent/service/db",
    "/v1/agent/checks",
    "/v1/agent/members",
    "/v1/agent/health/service/id/db",
    "/v1/agent/health/service/name/db",
    "/v1/agent/template-data?services",
    "/v1/agent/template-data?nodes",
    "/v1/agent/template-data?service=web",
    "/v1/agent/template-data?prefix=app/",
    "/v1/query",
    "/v1/query/web/execute",
    "/v1/event/list",
    "/v1/session/list",
    "/v1/session/node/far",
    "/v1/session/info/{session}",
    "/v1/watch?service=web&prefix=app/&wait=100ms",
    "/status",
    "/status/problems",
    "/status/services",
    "/status/changes",
    "/status/catalog/services",
    "/status/catalog/instances?service=web",
    "/status/catalog/instances?node={agent}",
    "/status/catalog/instances?id=db",
    "/status/catalog/nodes",
    "/status/keys?prefix=app/private/",
    "/status/locks",
    "/status/files",
    "/status/checks",
    "/status/dns/web",
    "/status/dns/web.db",
    transaction("KV", "get-tree", Key="app/"),
    transaction("KV", "get", Key="app/private/key"),
    transaction("Node", "get", Node={"Node": "far"}),
    transaction("Service", "get", Node="far", Service={"ID": "db"}),
    transaction("Check", "get", Check={"Node": "far", "CheckID": "disk"}),
    gateway("kv/range", **KEYS),
    gateway("kv/txn", success=[{"request_range": KEYS}]),
    gateway("lease/timetolive", ID=9, keys=True),
    gateway("kv/lease/timetolive", ID=9, keys=True),
    gateway("election/leader", name=encode("app/private")),
]

# Likewise, but only at a server. `rights.check_rows` adds an agent whose upstreams and files have the word.
SERVER_ROWS = [
    "/status/cluster/traffic",
    "/status/cluster/traffic?service=web",
    "/status/cluster/calls?caller=covert-agent&callee=web",
    "/status/cluster/calls?caller=db,%20web&callee=web",
    "/status/cluster/files",
    "/status/cluster/files?key=app/key",
]

# These wait for a change, if they get the index of their previous response.
BLOCKING = [
    "/v1/kv/app/key",
    "/v1/kv/app/?recurse",
    "/v1/health/service/web",
    "/v1/health/checks/web",
    "/v1/health/node/far",
    "/v1/health/state/any",
    "/v1/catalog/service/web",
    "/v1/catalog/services",
    "/v1/catalog/nodes",
    "/v1/catalog/node/far",
    "/v1/catalog/node-services/far",
    "/v1/internal/ui/nodes",
    "/v1/query",
    "/v1/event/list",
    "/v1/session/list",
]
# These send a response and keep it open.
STREAMS = [
    "/v1/agent/monitor?loglevel=error",
    "/v1/agent/metrics/stream",
    "/v1/watch?key=app/key",
    "/status/stream",
    gateway("watch", create_request=KEYS),
    gateway("lease/keepalive", ID=4),
    gateway("election/observe", **QUEUE),
]
# These streams need a valid token, but no permission.
NEED_ONLY_A_TOKEN = ("/status/stream", "/v3/lease/keepalive")
WAITERS = [gateway("lock/lock", lease=2, **QUEUE), gateway("election/campaign", lease=3, **QUEUE)]
BACKUPS = ["/v1/snapshot", "/admin/snapshot", gateway("maintenance/snapshot")]

# Metrics have the node and address of each upstream's instances as labels, as documented.
METRICS = ("/metrics", "/v1/agent/metrics")
# Writes, and reads that one permission allows or denies as a whole.
WITHOUT_ROWS = """
/admin/acl/last-import /admin/agent-ca /admin/agent-ca/finish /admin/agent-ca/rotate
/ /admin/acl /admin/agent/drain /admin/agent/eject /admin/agent/readmit /admin/agent/render
/admin/exclusions /admin/snapshot/keys /admin/snapshot/preview /admin/snapshot/saved
/admin/import/etcd /admin/join-token /admin/join-tokens /admin/join-tokens/ /admin/revoke/
/admin/servers /admin/servers/ /admin/servers/set /admin/servers/transfer-leader /health /livez
/livez/ /readyz /readyz/ /status/ca /status/caller /status/syntax /status/traffic /ui/
/v1/acl/auth-method /v1/acl/auth-method/ /v1/acl/auth-methods /v1/acl/binding-rule
/v1/acl/binding-rule/ /v1/acl/binding-rules /v1/acl/bootstrap /v1/acl/clone/ /v1/acl/create
/v1/acl/destroy/ /v1/acl/info/ /v1/acl/list /v1/acl/login /v1/acl/policies /v1/acl/policy
/v1/acl/policy/ /v1/acl/policy/name/ /v1/acl/replication /v1/acl/role /v1/acl/role/
/v1/acl/role/name/ /v1/acl/roles /v1/acl/rules/translate /v1/acl/rules/translate/
/v1/acl/templated-policies /v1/acl/templated-policy/name/ /v1/acl/templated-policy/preview/
/v1/acl/token /v1/acl/token/ /v1/acl/token/self /v1/acl/tokens /v1/acl/update
/v1/agent/check/deregister/ /v1/agent/check/fail/ /v1/agent/check/pass/ /v1/agent/check/register
/v1/agent/check/update/ /v1/agent/check/warn/ /v1/agent/connect/authorize /v1/agent/connect/ca/leaf/
/v1/agent/connect/ca/roots /v1/agent/force-leave/ /v1/agent/host /v1/agent/join/
/v1/agent/maintenance /v1/agent/reload /v1/agent/self /v1/agent/service/deregister/
/v1/agent/service/maintenance/ /v1/agent/service/register /v1/agent/token/ /v1/agent/version
/v1/catalog/connect/ /v1/catalog/datacenters /v1/catalog/deregister /v1/catalog/gateway-services/
/v1/catalog/register /v1/config /v1/config/ /v1/connect/ca/configuration /v1/connect/ca/roots
/v1/connect/intentions /v1/connect/intentions/ /v1/connect/intentions/check
/v1/connect/intentions/match /v1/coordinate/datacenters /v1/coordinate/node/ /v1/coordinate/nodes
/v1/coordinate/update /v1/discovery-chain/ /v1/event/fire/ /v1/exported-services /v1/health/connect/
/v1/health/ingress/ /v1/imported-services /v1/operator/autopilot/configuration
/v1/operator/autopilot/health /v1/operator/autopilot/state /v1/operator/keyring
/v1/operator/raft/configuration /v1/operator/raft/peer /v1/operator/raft/transfer-leader
/v1/operator/usage /v1/partition/ /v1/partitions /v1/peering/ /v1/peerings /v1/session/create
/v1/session/destroy/ /v1/session/renew/ /v1/status/leader /v1/status/peers /v3/auth/authenticate
/v3/auth/disable /v3/auth/enable /v3/auth/role/add /v3/auth/role/delete /v3/auth/role/get
/v3/auth/role/grant /v3/auth/role/list /v3/auth/role/revoke /v3/auth/status /v3/auth/user/add
/v3/auth/user/changepw /v3/auth/user/delete /v3/auth/user/get /v3/auth/user/grant /v3/auth/user/list
/v3/auth/user/revoke /v3/cluster/member/add /v3/cluster/member/list /v3/cluster/member/promote
/v3/cluster/member/remove /v3/cluster/member/update /v3/election/proclaim /v3/election/resign
/v3/kv/compaction /v3/kv/deleterange /v3/kv/lease/leases /v3/kv/lease/revoke /v3/kv/put
/v3/lease/grant /v3/lease/leases /v3/lease/revoke /v3/lock/unlock /v3/maintenance/alarm
/v3/maintenance/defragment /v3/maintenance/downgrade /v3/maintenance/hash /v3/maintenance/hashkv
/v3/maintenance/status /v3/maintenance/transfer-leadership /version
"""


def expand(request):
    """Returns the method, path and body."""
    return ("GET", request, None) if isinstance(request, str) else request


def list_paths(method=None):
    """Returns the product's routes. One that takes a name ends with a slash."""
    return {path.removesuffix("127.0.0.1") for of, path in list_routes() if method in (of, None)}


def list_unclassified():
    routes = list_paths()
    classified = {*WITHOUT_ROWS.split(), *METRICS}
    for request in ROWS + SERVER_ROWS + BLOCKING + STREAMS + WAITERS + BACKUPS:
        path = expand(request)[1]
        classified.add(max((route for route in routes if path.startswith(route)), key=len))
    return sorted(routes - classified)


def check_classification():
    missing = list_unclassified()
    require(not missing, f"classify these routes in rights_routes.py: {missing}")
