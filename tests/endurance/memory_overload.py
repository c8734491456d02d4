"""The cells of the matrix of memory in which large reads meet a nearly full store, or a server that is too small."""

import collections
import contextlib
import json
import random
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness.server import HTTP_PORT
from harness.wait import require

from .cluster import DEADLINE, observe, wait_until
from .memory_limit import AMPLE, KIB, MIB, SERVER, read_anonymous_memory
from .memory_load import (
    Connection,
    encode,
    raise_descriptor_limit,
    random_text,
    require_reads,
    resolve,
)
from .memory_quota import ROWS, VALUES, compact, count_rows, start_three
from .memory_tables import (
    Filler,
    Table,
    etcd,
    key_range,
    keys,
    put,
)

READERS = 16
READS = 8
STALLED_READERS = 1000
WAVE = 100
INSTANCES = 24_000
CATALOG_READS = [
    "/v1/catalog/service/web?pretty",
    "/v1/health/service/web?stale",
    "/v1/health/state/any?stale",
    "/v1/internal/ui/nodes?stale",
    "/v1/agent/template-data?service=web",
    "/status/catalog/instances?service=web",
]
# The chart's probes.
READINESS = "/readyz?exclude=linearizable_read"
STARTUP = "/readyz?startup"


def start_with_cores(cluster, cores, size=SERVER):
    """The server starts fewer worker threads than that if its memory is small."""
    server = cluster.limit(cluster.add_servers(1)[0], size)
    server.env["TOKIO_WORKER_THREADS"] = str(cores)
    return cluster.start_servers()[0]


def read_by_gateway(server, prefix):
    return server.call(*etcd("kv/range", **key_range(prefix))).status


def read_by_consul(server, prefix):
    # Equal queries would share one response.
    return server.call("GET", f"/v1/kv/{prefix}/?recurse&separator={random.random()}").status


def read_by_grpc(server, prefix):
    command = ["etcdctl", "--endpoints", f"{server.ip}:{HTTP_PORT}", "--command-timeout", f"{DEADLINE}s"]
    command += ["--write-out", "protobuf", "get", "--prefix", f"{prefix}/"]
    result = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False)
    return result.stderr.splitlines()[-1] if result.returncode else 200


def read_in_etcd_write(server, prefix):
    operations = [{"request_range": key_range(prefix)}, {"request_put": {"key": encode("marker")}}]
    return server.call(*etcd("kv/txn", success=operations)).status


def read_in_consul_write(server, prefix):
    operations = [{"Verb": "get-tree", "Key": f"{prefix}/"}, {"Verb": "set", "Key": "marker"}]
    return server.call("PUT", "/v1/txn", [{"KV": operation} for operation in operations]).status


READERS_BY_API = {
    "gateway": read_by_gateway,
    "consul": read_by_consul,
    "grpc": read_by_grpc,
    "etcd-write": read_in_etcd_write,
    "consul-write": read_in_consul_write,
}
# About as much as one response may have: in values, or in the overhead of tiny keys.
LISTED = {"values": (VALUES, 20 * MIB), "tiny": (keys(ROWS, 0), 6 * MIB)}


def check_parallel_reads(cluster, api, shape, cores, memory=SERVER):
    """Some of the reads must finish, and small requests must not wait for them."""
    server = start_with_cores(cluster, cores, memory)
    table, size = LISTED[shape]
    Filler(server, table).grow_unrefused(size * memory // SERVER)
    spare = server.status()["quota"] * 9 // 10 - server.status()["size"]
    for number in 2 * list(range(spare // (500 * KIB))):
        server.must(*etcd("kv/put", key=encode(f"other/{number}"), value=random_text(640 * KIB)))
    with ThreadPoolExecutor(READERS) as pool:
        reads = [pool.submit(READERS_BY_API[api], server, "k") for _ in range(READERS * READS)]
        while not all(read.done() for read in reads):
            server.must("GET", "/v1/kv/k/0/0")
    results = collections.Counter(read.result() for read in reads)
    cluster.remarks.append(str(dict(results)))
    require(results[200], f"no read has finished: {results}")
    wait_until("a single read succeeds", lambda: READERS_BY_API[api](server, "k") == 200)


def check_transactions_at_follower(cluster):
    """The leader sends each result to the follower. Alone, none of them is large enough for a reservation."""
    leader, follower, _ = start_three(cluster, 3 * [SERVER])
    leader.must("PUT", "/v1/kv/large", bytes(500 * KIB))
    operations = [{"KV": {"Verb": "get", "Key": "large"}}, {"KV": {"Verb": "set", "Key": "marker"}}]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Connection(follower))) for _ in range(600)]
        for client in clients:
            client.send("PUT", "/v1/txn", json.dumps(operations).encode())
        for client in clients:
            # A response that waits too long for its reader is cut off.
            with contextlib.suppress(ConnectionError):
                client.socket.recv(1)
    for server in cluster.servers:
        server.require_running()
    follower.wait_writable()


def check_catalog_reads(cluster, cores):
    """One service has so many instances that the rows of a response take more than its JSON."""
    server = start_with_cores(cluster, cores)

    def register(number):
        service = {"ID": f"web{number}", "Service": "web", "Tags": ["a", "b"]}
        check = {"CheckID": f"check{number}", "Name": "check", "ServiceID": service["ID"]}
        return put("catalog/register", Node=f"n{number // 4}", Address="::1", Service=service, Check=check)

    filler = Filler(server, Table(register, None, ()))
    for _, response in filler.exchange(range(INSTANCES), register):
        require(response.status == 200, f"a registration was refused: {response}")
    for path in CATALOG_READS:
        with ThreadPoolExecutor(4 * READERS) as pool:
            # Equal queries would share one response.
            reads = pool.map(partial(server.call, "GET"), [f"{path}&{n}" for n in range(READERS * READS)])
            results = collections.Counter(response.status for response in reads)
        require(results[200], f"no read of {path} has finished: {results}")
    require_reads(server)


def check_configured_limit(cluster):
    """The agent is told a limit that the system does not show."""
    server = cluster.start_server(AMPLE, {"limits": {"memory": f"{SERVER // MIB}MiB"}})
    Filler(server, keys(1, 640 * KIB)).fill()
    require(cluster.peaks[server.name] < SERVER, "the server has exceeded its limit")
    require_reads(server)


def check_update_of_small_server(cluster):
    """It serves through the others, until a rolling update in the order of Kubernetes reaches it last."""
    large, other, small = start_three(cluster, [AMPLE, AMPLE, SERVER])
    wait_until("the quota follows the majority", lambda: large.status()["quota"] > SERVER)
    # A server without data has not followed this restore.
    backup = str(cluster.directory / "backup")
    for command in ("save", "restore"):
        require(large.cli("snapshot", command, backup).returncode == 0, f"cannot {command} a backup")
    watches = [small.connect(), small.connect()]
    watches[0].request("GET", "/v1/watch?key=marker")
    watches[1].request("POST", "/v3/watch", json.dumps({"create_request": {"key": encode("marker")}}))
    streams = [watch.getresponse() for watch in watches]
    require(all(stream.status == 200 for stream in streams), "a watch was refused")
    Filler(large, keys(1, 640 * KIB)).grow_unrefused(SERVER * 5 // 4)
    for watch, stream in zip(watches, streams, strict=True):
        # Heartbeats would defeat the socket's timeout.
        ending = threading.Thread(target=stream.read, daemon=True)
        ending.start()
        ending.join(DEADLINE / 2)
        require(not ending.is_alive(), "a watch stays open on the frozen state")
        watch.close()
    require(small.call("GET", "/v1/snapshot?stale").status >= 500, "it saves its frozen state")
    for command in ("save", "restore"):
        error = small.cli("snapshot", command, backup).stderr
        require("use another server" in error, f"{command} blames something else: {error}")
    for method, path, body in [("PUT", "/v1/snapshot", b"backup"), ("GET", "/readyz/linearizable_read", None)]:
        error = small.call(method, path, body).text
        require("use another server" in error, f"{path} blames something else: {error}")
    for number in range(2):
        wait_until("it is not ready", lambda: small.call("GET", READINESS).status == 503)
        large.must("PUT", "/v1/agent/service/register", {"Name": "web", "Port": number + 1})
        wait_until("it forwards", partial(small.must, "PUT", "/v1/kv/marker", str(number)))
        for mode in ("raw", "raw&stale"):
            require(small.must("GET", f"/v1/kv/marker?{mode}").text == str(number), f"a read with {mode} is old")
        require(small.must(*etcd("kv/range", key=encode("marker"))).json()["kvs"], "a range is stale")
        require(small.must("GET", "/v1/catalog/service/web").json()[0]["ServicePort"] == number + 1, "a lookup is stale")
        session = small.must("PUT", "/v1/session/create", {"Node": "s1"})
        for verb in ("acquire", "release"):
            require(small.must("PUT", f"/v1/kv/lock?{verb}={session.json()['ID']}").json(), f"cannot {verb} a lock")
        small.must("PUT", f"/v1/session/destroy/{session.json()['ID']}")
        require(len(small.must("GET", "/v1/kv/k/1?recurse").body) > SERVER // 4, "a large read is short")
        # After a start, it has no data at all.
        small.kill()
        small.start()
    wait_until("the others know its fault", lambda: "its memory is full" in large.diagnose())
    for server in (large, other, small):
        server.stop()
        cluster.limit(server, 2 * AMPLE).start()
        for probe in (STARTUP, READINESS):
            wait_until(f"{server.name} passes {probe}", partial(server.must, "GET", probe))
    require(count_rows(small) == count_rows(large), "the small server has not caught up")


def stall_forwarded_reads(agent):
    """Clients that do not read must leave room for small requests, and all must work once they have left."""
    path = "/v1/kv/k/{}/0?raw".format
    for _ in range(2):
        with contextlib.ExitStack() as stack:
            statuses = collections.Counter()
            # In waves, because a server would need longer for all at once than its peers wait.
            for _ in range(STALLED_READERS // WAVE):
                readers = [Connection(agent, receive_buffer=4 * KIB) for _ in range(WAVE)]
                for number, reader in enumerate(readers):
                    stack.callback(reader.close)
                    reader.send("GET", path(number))
                statuses.update(reader.socket.recv(12, socket.MSG_PEEK)[9:] for reader in readers)
            agent.cluster.remarks.append(str(dict(statuses)))
            require(statuses[b"200"] and set(statuses) <= {b"200", b"429"}, f"unclear results: {statuses}")
            require_reads(agent)
        wait_until("a large read succeeds", lambda: agent.must("GET", path(0)))


def check_reads_through_small_server(cluster):
    """It needs the memory of its keys for the responses that it forwards, and gets them back once they fit."""
    large, _, small = start_three(cluster, [AMPLE, AMPLE, SERVER])
    filler = Filler(large, keys(1, 640 * KIB))
    filler.grow_unrefused(SERVER * 5 // 4)
    wait_until("it is not ready", lambda: small.call("GET", READINESS).status == 503)
    wait_until("it frees its keys", lambda: read_anonymous_memory(small) < SERVER // 2)
    stall_forwarded_reads(small)
    # Just under half of its memory remains, as the manual advises.
    filler.shrink(0.62)
    compact(large)
    wait_until("it has its keys again", lambda: small.status()["holds_all_keys"])
    require(count_rows(small.wait_ready()) == count_rows(large), "the small server has not caught up")


def check_keys_dropped_by_small_server(cluster):
    """Nothing at it, or behind it, takes the keys for deleted. That holds without the other servers too."""
    large, other, small = start_three(cluster, [AMPLE, AMPLE, SERVER])
    large.must("PUT", "/v1/kv/marker", "kept")
    large.must(*put("catalog/register", Node="host", Address="192.0.2.1", Service={"Service": "web"}))
    edges = [cluster.add_edge(name, sources=[small]) for name in ("all-keys", "some-keys")]
    files = {agent: cluster.directory / f"{agent.name}.txt" for agent in (small, *edges)}
    edges[1].config["cluster"]["keys"] = "in_use"
    small.stop()
    for agent, file in files.items():
        contents = "{{ key_or('marker', 'deleted') }}"
        agent.config["templates"] = [{"contents": contents, "destination": str(file), "mode": "0600"}]
        agent.start().wait_ready()
    index = small.must("GET", "/v1/kv/marker").headers["x-consul-index"]

    def require_files():
        for agent, file in files.items():
            require(file.read_text() == "kept", f"the file of {agent.name} has {file.read_text()}")

    with ThreadPoolExecutor(1) as pool:
        query = pool.submit(small.call, "GET", f"/v1/kv/marker?index={index}&wait=60s&stale")
        Filler(large, keys(1, 640 * KIB)).grow_unrefused(SERVER * 5 // 4)
        wait_until("it has dropped its keys", lambda: not small.status()["holds_all_keys"])
        require(query.result().status != 404, "a blocking query has lost the key")
    observe(3, require_files)
    large.stop()
    other.stop()
    for request in [
        ("GET", "/v1/kv/marker?stale"),
        ("GET", "/v1/session/list?stale"),
        ("GET", "/v1/snapshot?stale"),
        ("PUT", "/v1/txn?stale", [{"KV": {"Verb": "get-tree", "Key": "marker"}}]),
        etcd("kv/range", key=encode("marker"), serializable=True),
        etcd("maintenance/hashkv"),
    ]:
        response = small.call(*request)
        require(response.status >= 500, f"{request[1]} is answered without the keys: {response}")
    require(socket.inet_aton("192.0.2.1") in resolve(small, "web.service.consul"), "DNS finds no instance")
    require_files()


def start_forwarding_edge(cluster):
    server = cluster.start_server(AMPLE)
    Filler(server, keys(1, 640 * KIB)).grow_unrefused(SERVER // 2)
    edge = cluster.start_sidecar().wait_ready()
    require(not edge.must("GET", "/status").json()["holds_all_keys"], "the edge would forward nothing")
    return server, edge


def check_reads_through_edge(cluster):
    stall_forwarded_reads(start_forwarding_edge(cluster)[1])


def check_waiters_at_edge(cluster, api):
    """One write answers all of them at once, and none of their clients reads."""
    raise_descriptor_limit()
    server, edge = start_forwarding_edge(cluster)
    server.must("PUT", "/v1/kv/awaited", "")
    index = server.must("GET", "/v1/kv/awaited").headers["x-consul-index"]
    count, request = {
        "consul": (1500, ("GET", f"/v1/kv/awaited?index={index}&wait=10m")),
        "etcd": (600, etcd("watch", create_request={"key": encode("awaited"), "start_revision": int(index) + 1})),
    }[api]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Connection(edge, 4 * KIB))) for _ in range(count)]
        for client in clients:
            client.send(*request)
        wait_until("earlier requests have arrived", lambda: edge.must("GET", f"/v1/kv/awaited?index={index}&wait=1s"))
        for _ in range(4):
            server.must("PUT", "/v1/kv/awaited", bytes(400 * KIB))
            observe(2, edge.require_running)
        require_reads(edge)
    wait_until("a large read succeeds", lambda: edge.must("GET", "/v1/kv/awaited?raw"))
