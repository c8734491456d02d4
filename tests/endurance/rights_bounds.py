"""Part of the matrix `rights`: a caller without rights is refused long before others are."""

import json
import uuid
from functools import partial

from harness.wait import require

from .cluster import Cluster, wait_until
from .memory_load import encode

# Above each bound for such callers.
ATTEMPTS = 300


def fill_table(agent, token, path, body, attempts=ATTEMPTS):
    statuses = [agent.call("POST", path, body, token=token).status for _ in range(attempts)]
    require((statuses[0], statuses[-1]) == (200, 429), f"{path} responds with {set(statuses)}")
    agent.must("POST", path, body)


def grant_leases(agent, token):
    fill_table(agent, token, "/v3/lease/grant", {"TTL": 9_000_000_000})
    reader = agent.cluster.add_policy("reader", 'key "a" { policy = "read" }')
    fill_table(agent, reader, "/v3/lease/grant", {"TTL": 9_000_000_000}, 3 * ATTEMPTS)
    writer = agent.cluster.add_policy("writer", 'key "a" { policy = "write" }')
    agent.must("POST", "/v3/lease/grant", {"TTL": 60}, token=writer)


def create_queries(agent, token):
    session = agent.must("PUT", "/v1/session/create").json()["ID"]
    fill_table(agent, token, "/v1/query", {"Session": session, "Service": {"Service": "db"}})


def write_to_log(agent, token):
    value = "denied-value"
    for method, path, body in [
        ("PUT", "/v1/kv/a", value),
        ("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": "a", "Value": encode(value)}}]),
        ("PUT", "/v1/catalog/register", {"Node": value, "Address": "192.0.2.1"}),
        ("PUT", "/v1/session/create", {"Name": value}),
        ("PUT", "/v1/event/fire/a", value),
        ("POST", "/v3/kv/put", {"key": encode("a"), "value": encode(value)}),
    ]:
        for caller in (token, ""):
            response = agent.call(method, path, body, token=caller)
            require(response.status in (403, 409), f"{path}: {response}")
    query = {"Session": str(uuid.uuid4()), "Service": {"Service": value}}
    require(agent.call("POST", "/v1/query", query, token=token).status == 500, "it has no session")
    agent.call("PUT", "/v1/catalog/register", {"Node": value, "SkipNodeUpdate": True}, token=token)
    agent.must("PUT", "/v1/kv/a", "allowed-value")
    log = b"".join(it.read_bytes() for it in agent.cluster.servers[0].data_dir.rglob("wal/*"))
    require(b"allowed-value" in log, "the search finds nothing in the log")
    require(value.encode() not in log, "a denied write is in the log")


def open_request(method, path, body, agent, token):
    headers = {"Authorization": f"Bearer {token}"}
    if body:
        # The body never ends, so neither does etcd's stream.
        headers["Transfer-Encoding"] = "chunked"
        line = json.dumps(body) + "\n"
        body = f"{len(line):x}\r\n{line}\r\n"
    connection = agent.connect()
    connection.request(method, path, body, headers)
    return connection


def hold_requests(method, path, body, agent, token):
    connections = [open_request(method, path, body, agent, token) for _ in range(ATTEMPTS)]
    # An edge with policies forwards the probe if it forwards the others.
    route = "event" if path == "/status/stream" else "session"
    short = f"/v1/{route}/list?index=999999&wait=1ms"

    def is_refused():
        # The last probe may have held a place while the others arrived.
        connections.append(open_request(method, path, body, agent, token))
        return agent.call("GET", short, token=token).status == 429

    wait_until("it is refused", is_refused)
    agent.must("GET", short)
    agent.must("GET", "/v1/acl/token/self", token=token)
    for connection in connections:
        connection.close()
    wait_until("it is admitted again", lambda: agent.must("GET", short, token=token))


def hold_blocking_queries(agent, token):
    path = "/v1/catalog/nodes"
    index = agent.must("GET", path, token=token).headers["x-consul-index"]
    hold_requests("GET", f"{path}?index={index}", None, agent, token)


LOADS = {
    # First, because the next two leave their tables full.
    "log": write_to_log,
    "leases": grant_leases,
    "queries": create_queries,
    "blocking": hold_blocking_queries,
    "watch": partial(hold_requests, "GET", "/v1/watch?service=db", None),
    "status": partial(hold_requests, "GET", "/status/stream", None),
    "keys": partial(hold_requests, "GET", "/status/keys?prefix=a&wait=0", None),
    "etcd-watch": partial(hold_requests, "POST", "/v3/watch", {"progress_request": {}}),
    "keep-alive": partial(hold_requests, "POST", "/v3/lease/keepalive", {"ID": 1}),
}


def check(role):
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1, {"limits": {"quota": "1MiB"}})
        (agent,) = cluster.start_servers()
        token = cluster.add_policy("nothing", 'key_prefix "" { policy = "deny" }')
        if role != "server":
            policies = ["nothing"] if role == "limited-edge" else []
            agent = cluster.add_edge("e1", policies=policies).start().wait_ready()
        for name, load in LOADS.items():
            try:
                load(agent, token)
            except Exception as error:
                error.add_note(f"load: {name}")
                raise


def cells():
    roles = ("server", "edge", "limited-edge")
    return {f"rights/bounds/{role}": partial(check, role) for role in roles}
