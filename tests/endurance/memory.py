"""The matrix of memory: default settings, under the limits of a sidecar and the smallest server.

The rule of every cell: no agent dies, a refusal is a clear error, and the agent then serves reads.
"""

import contextlib
import gzip
import itertools
import json
import resource
import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness.wait import Failure, require

from .cluster import observe, run, wait_until
from .memory_data_limit import check_changing_sizes, check_repeated_restores
from .memory_limit import (
    AMPLE,
    KIB,
    MIB,
    SERVER,
    LimitedCluster,
    read_anonymous_memory,
    read_sidecar_limit,
)
from .memory_load import (
    Connection,
    Mock,
    encode,
    raise_descriptor_limit,
    random_text,
    require_clear,
    require_reads,
    resolve,
)
from .memory_overload import (
    LISTED,
    READERS_BY_API,
    check_catalog_reads,
    check_configured_limit,
    check_keys_dropped_by_small_server,
    check_parallel_reads,
    check_reads_through_edge,
    check_reads_through_small_server,
    check_transactions_at_follower,
    check_update_of_small_server,
    check_waiters_at_edge,
)
from .memory_quota import (
    VALUES,
    check_apps_of_small_server,
    check_growing_values,
    check_large_quota,
    check_restore_over_data,
    check_small_follower,
    check_small_leader,
    check_small_newcomer_with_data,
    check_small_restart,
    check_too_small_to_start,
    check_values,
    count_rows,
)
from .memory_restores import (
    check_commands_beside_server,
    check_etcd_file_beside_server,
    check_previews_of_repeated_values,
    check_restore_at_full_relay,
    check_restore_at_paused_server,
    check_restore_beside_busy_servers,
    check_restore_beside_full_server,
    check_restore_beside_full_volumes,
    check_restore_beside_new_clients,
    check_two_restores,
    check_undone_deletion,
)
from .memory_routes import SHAPES, check_routes
from .memory_tables import (
    Filler,
    check_table,
    etcd,
    key_range,
    list_tables,
    put,
    restart,
)

SAMPLE_SIZE = 2
JOBS = 1

ROLES = ("server", "sidecar", "sidecar-with-policies")
TABLES = list_tables()
# The limits of docs/reference/limits.md.
CONNECTIONS = 32_768
LINK_RESPONSE = 64 * MIB
# A source considers once a minute whether an edge can hold more.
REGROWTH_TIMEOUT = 150


class Pools:
    """Clients that hold as much of an agent's memory as they can."""

    def __init__(self, agent, stack):
        self.agent = agent
        self.stack = stack

    def hold(self, *request, missing=0):
        connection = Connection(self.agent, receive_buffer=4 * KIB)
        self.stack.callback(connection.close)
        return connection.send(*request, missing=missing)

    def stall(self, *request):
        """Waits for the first byte of the response, and reads none."""
        try:
            self.hold(*request).socket.recv(1, socket.MSG_PEEK)
        except OSError as error:
            raise Failure(f"{request[1]} was neither served nor refused: {error}") from error

    def query_dns(self):
        for number in range(2000):
            name = f"t{number % 1000}.wide.service.{'consul' if number < 1000 else 'remora'}"
            require(resolve(self.agent, name), f"no response to {name}")

    def open_idle_connections(self):
        for _ in range(200):
            self.stall("GET", "/livez")

    def block_queries(self):
        index = self.agent.call("GET", "/v1/kv/missing").headers.get("x-consul-index", 1)
        for number in range(400):
            self.hold("GET", f"/v1/kv/{number}{'k' * 8 * KIB}?index={index}&wait=10m")

    def open_watches(self):
        for stream in range(16):
            watches = ({"create_request": {"key": encode(f"{stream}/{n}")}} for n in range(4096))
            self.stall("POST", "/v3/watch", "\n".join(map(json.dumps, watches)).encode())
        for _ in range(32):
            self.stall(*etcd("watch", create_request=key_range("k") | {"prev_kv": True}))

    def stall_bodies(self):
        for _ in range(128):
            self.hold("POST", "/v3/kv/put", b" " * (1400 * KIB), missing=1)

    def stall_readers(self):
        for number in range(48):
            self.stall("GET", f"/v1/kv/k/{number}?recurse")
            self.stall(*etcd("kv/range", **key_range("k"), limit=number % 16 + 1))
        for _ in range(4):
            self.stall("GET", "/v1/snapshot")

    def write_large_values(self):
        def write(number):
            response = self.agent.call("PUT", f"/v1/kv/k/{number % 64}/0", bytes(480 * KIB))
            require_clear("a large write", response)

        with ThreadPoolExecutor(32) as pool:
            list(pool.map(write, range(256)))


def check_pools(cluster, role):
    raise_descriptor_limit()
    agent = server = cluster.start_server()
    if role == "sidecar":
        agent = cluster.start_sidecar().wait_ready()
    service = {"Service": "wide", "Port": 80, "Tags": [f"t{n}" for n in range(1000)]}
    for number in range(64):
        server.must(*put("catalog/register", Node=f"n{number}", Address="::1", Service=service))
    Filler(server, TABLES["keys/large"]).fill()
    with contextlib.ExitStack() as stack:
        pools = Pools(agent, stack)
        # The clients that an agent disconnects soonest come last.
        pools.query_dns()
        pools.open_idle_connections()
        pools.block_queries()
        pools.open_watches()
        pools.stall_bodies()
        pools.stall_readers()
        pools.write_large_values()
    require_reads(agent)


def check_connections(cluster, head_size):
    """Opens connections until the agent refuses one. Probes and the status must still work."""
    # Half of the limit, so that the ephemeral ports suffice.
    count = min(CONNECTIONS // 2, raise_descriptor_limit() - 256)
    agent = cluster.start_server()
    with contextlib.ExitStack() as stack:
        for opened in range(1, count + 1):
            connection = Pools(agent, stack).hold("GET", f"/v1/status/leader?{'a' * head_size}")
            cluster.remarks = [f"{opened} connections"]
            if connection.receive().status != 200:
                break
        agent.must("GET", "/livez")
        if not head_size:
            require("connections" in agent.diagnose(), "the status does not report the refusals")
    require_reads(agent)


def frame(kind, stream, payload, flags=0):
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


HTTP2_START = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, b"")


def check_watch_streams(cluster):
    """Many clients open their streams at once, as after a failover, which no sample of the memory sees in time."""
    server = cluster.start_server()
    # POST, http, the authority, the path and the content type.
    head = b"\x83\x86\x01\x09localhost\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc"
    watch_of_k = b"\0\0\0\0\x05\x0a\x03\x0a\x01k"
    streams = frame(4, 0, b"", flags=1) + b"".join(frame(1, it, head, flags=4) + frame(0, it, watch_of_k) for it in range(1, 200, 2))
    with contextlib.ExitStack() as stack:
        for _ in range(250):
            client = stack.enter_context(contextlib.closing(Connection(server)))
            client.socket.sendall(HTTP2_START + streams)
        wait_until("streams are refused", lambda: "too many connections or streams" in server.log())
        observe(3, server.require_running)
    require_reads(server)


def check_http2_heads(cluster):
    """Each client sends most of a header of 60,000 bytes."""
    raise_descriptor_limit()
    server = cluster.start_server()
    replace_keys(server)

    head = frame(1, 1, b"\x00\x01a\x7f\xe1\xd3\x03") + frame(9, 1, b"a" * 14_990) * 4
    with contextlib.ExitStack() as stack:
        for _ in range(2000):
            client = stack.enter_context(contextlib.closing(Connection(server))).socket
            with contextlib.suppress(ConnectionError):
                client.sendall(HTTP2_START + head)
        wait_until("the server refuses them", lambda: "large HTTP headers" in server.log())
    require_reads(server)


def check_descriptors(cluster):
    """Idle clients must leave the log the descriptors for its next segments."""
    raise_descriptor_limit()
    server = cluster.add_servers(1)[0]
    server.set_limits = partial(resource.setrlimit, resource.RLIMIT_NOFILE, (1024, 1024))
    cluster.start_servers()
    edge = cluster.add_edge("edge").start().wait_ready()
    with contextlib.ExitStack() as stack:
        for _ in range(1100):
            Pools(server, stack).stall("GET", "/livez")
        replace_keys(edge)
    require_reads(server)


def replace_keys(server, keys=168):
    """Writes almost as much as the smallest server holds. Returns the revision."""
    for key in range(keys):
        value = random_text(640 * KIB)
        response = server.must(*etcd("kv/put", key=encode(f"k/{key}"), value=value))
    return int(response.json()["header"]["revision"])


def check_old_states(cluster, holder):
    """Replaces all data between clients, each of which could keep the previous data in memory."""
    server = cluster.start_server()
    with contextlib.ExitStack() as stack:
        pools = Pools(server, stack)
        for number in range(20 if holder == "watches" else 7):
            revision = replace_keys(server)
            if holder == "backups":
                pools.hold("GET", "/v1/snapshot")
            elif holder == "watches":
                request = key_range("k") | {"prev_kv": True, "start_revision": revision - 20}
                pools.stall(*etcd("watch", create_request=request))
            else:
                cluster.add_edge(f"e{number}").start()
    for agent in cluster.agents:
        require_reads(agent.wait_ready())


def check_watched_deletion(cluster, table):
    """All events of one revision go into one response."""
    server = cluster.start_server()
    Filler(server, table).fill()
    with contextlib.ExitStack() as stack:
        for number in range(12):
            request = key_range("k") | {"prev_kv": number % 2 == 0}
            Pools(server, stack).stall(*etcd("watch", create_request=request))
        # On a busy machine, it takes longer than a request waits.
        require_clear("the deletion", server.call(*etcd("kv/deleterange", **key_range("k"))))
        wait_until("the watches are cancelled", lambda: "too many events" in server.log())
    require_reads(server)


def check_large_event(cluster):
    """One write wakes many streams, each of which encodes it for a client that does not read."""
    server = cluster.start_server()
    write = etcd("kv/put", key=encode("large"), value=random_text(1800 * KIB))
    server.must(*write)
    with contextlib.ExitStack() as stack:
        for _ in range(500):
            Pools(server, stack).stall(*etcd("watch", create_request={"key": encode("large"), "prev_kv": True}))
        require_clear("the write", server.call(*write))
        wait_until("clients are evicted", lambda: "closed the slowest" in server.log())
        require_reads(server)
    require_reads(server)


def check_large_revision(cluster):
    """The responses fit one at a time, and every watch must get its own."""
    server = cluster.start_server()
    request = key_range("k") | {"prev_kv": True, "start_revision": replace_keys(server, 84) + 1}

    def count_events(stream):
        stream.readline()
        return len(json.loads(stream.readline())["result"].get("events", []))

    connections = [server.connect(90) for _ in range(20)]
    for connection in connections:
        connection.request("POST", "/v3/watch", json.dumps({"create_request": request}))
    with ThreadPoolExecutor(len(connections)) as pool:
        counts = pool.map(count_events, [connection.getresponse() for connection in connections])
        server.must(*etcd("kv/deleterange", key=encode("k/1"), range_end=encode("k/3")))
        require(set(counts) == {22}, "a watch has lost events")


def check_restore_beside_backup(cluster):
    server = cluster.start_server()
    edge = cluster.add_edge("edge").start().wait_ready()
    # The most of which a restore can hold the old keys, the file and the new keys.
    keys = 120
    replace_keys(server, keys)
    backup = server.must("GET", "/v1/snapshot").body
    with contextlib.ExitStack() as stack:
        replace_keys(server, keys)
        Pools(server, stack).stall("GET", "/v1/snapshot")
        replace_keys(server, keys)
        server.must("PUT", "/v1/snapshot", backup)
        edge.wait_writable()


def check_small_newcomer(cluster):
    server = cluster.start_server(AMPLE)
    filler = Filler(server, TABLES["keys/large"])
    filler.grow_unrefused(SERVER)
    newcomer = cluster.limit(cluster.add_edge("s2", role="server", has_disk=True), SERVER).start()
    wait_until("the newcomer is refused", lambda: "too little memory" in newcomer.log())
    filler.require_writes()


def check_lowered_limit(cluster, table):
    server = cluster.start_server(AMPLE)
    filler = Filler(server, table)
    # More than the smaller server accepts, and less than it can hold.
    filler.grow_unrefused(SERVER // 3)
    expected = count_rows(server)
    restart(cluster.limit(server, SERVER))
    require(count_rows(server) == expected, "the state has not opened whole")
    filler.fill()
    filler.shrink(0.8)


def check_small_edge(cluster, name, moment):
    server = cluster.start_server(AMPLE)
    edge = cluster.start_sidecar().wait_ready() if moment == "growth" else None
    filler = Filler(server, TABLES[f"{name}/large"])
    filler.grow_unrefused(read_sidecar_limit() * 9 // 8)
    edge = edge or cluster.start_sidecar()

    def holds_all_keys():
        edge.require_running()
        return edge.must("GET", "/status").json()["holds_all_keys"]

    def reports_memory():
        edge.require_running()
        return "memory" in edge.must("GET", "/status/problems").text

    def has_caught_up():
        edge.require_running()
        return edge.must("GET", "/v1/kv/marker?stale")

    if name == "keys":
        edge.wait_ready()
        wait_until("the edge holds only the keys in use", lambda: not holds_all_keys())
    else:
        wait_until("the edge reports its lack of memory", reports_memory)
        wait_until("the server reports it", lambda: "does not fit" in server.diagnose())
    filler.shrink(0.95)
    server.must("PUT", "/v1/kv/marker")
    wait_until("the edge holds all keys again", holds_all_keys, REGROWTH_TIMEOUT)
    wait_until("the edge has caught up", has_caught_up)
    wait_until("the edge reports no lack of memory", lambda: not reports_memory())
    require_reads(edge.wait_ready())


def check_small_volume(cluster):
    """Memory is ample, so only the disk can bound the history."""
    server = cluster.limit(cluster.add_servers(1)[0], AMPLE)
    server.data_dir.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=128m,mode=700", "tmpfs", server.data_dir)
    cluster.cleanup.callback(run, "umount", server.data_dir)
    cluster.start_servers()
    filler = Filler(server, TABLES["history/large"])
    # A tmpfs fills faster than snapshots are taken, so a write may have to wait for one.
    for _ in range(3 * 128 * MIB // (500 * KIB)):
        filler.require_writes()
    restart(server)
    filler.require_writes()


def check_link(cluster, nodes, tags):
    service = {"ID": "a", "Service": "a", "Address": "", "Tags": tags}
    node = {"Address": "127.0.0.1", "Services": [service], "Checks": None}
    body = json.dumps([node | {"Node": f"n{number}"} for number in range(nodes)]).encode()
    require(len(body) <= LINK_RESPONSE, "the mock's catalog exceeds the limit")
    mock = Mock(gzip.compress(body, 1), {"Content-Encoding": "gzip", "X-Consul-Index": 1})
    server = cluster.start_server(config={"datacenters": {"dc2": {"http": [mock.url]}}})

    def is_replicated_or_reported():
        server.require_running()
        if mock.requests < 3:
            return False
        problems = server.must("GET", "/status/problems").text
        is_reported = "dc2" in problems and any(w in problems for w in ("space", "memory", " than "))
        return is_reported or server.must("GET", "/v1/catalog/node/n0?dc=dc2").json()

    wait_until("the link works, or its catalog is reported as too large", is_replicated_or_reported)
    restart(server)
    wait_until("local writes succeed", lambda: server.must("PUT", "/v1/kv/local", "value"))


def check_probes(cluster, count, body_size, header_size):
    raise_descriptor_limit()
    agent = cluster.start_role("sidecar")
    mock = Mock(b"\xff" * body_size, {"Padding": "a" * header_size})
    checks = [{"HTTP": mock.url, "Interval": "1s", "Timeout": "30s"}] * 16
    for number in range(count // len(checks)):
        agent.must(*put("agent/service/register", Name=f"s{number}", Checks=checks))

    def have_results():
        agent.require_running()
        if mock.requests < 2 * count:
            return False
        return all(check["Output"] for check in agent.must("GET", "/v1/agent/checks").json().values())

    wait_until("all checks have a result", have_results)
    require_reads(agent)


def check_response_cache(cluster):
    """Each lookup has a tiny response, and an entry of its own."""
    server = cluster.start_server()
    before = read_anonymous_memory(server)
    with contextlib.closing(Connection(server)) as connection:
        for tag in range(40_000):
            connection.send("GET", f"/v1/health/service/web?tag=v{tag}").receive()
    growth = read_anonymous_memory(server) - before
    require(growth < 2 * SERVER // 32, f"a cache of {SERVER // 32} bytes takes {growth}")


def run_cell(name, check, *arguments):
    with LimitedCluster() as cluster:
        try:
            check(cluster, *arguments)
        finally:
            print(f"measured {name}: {cluster.summarize()}", flush=True)


def cells():
    rows = {f"routes/{r}/{shape}": (check_routes, r, shape) for r in ROLES for shape in SHAPES}
    rows |= {f"tables/{name}": (check_table, table) for name, table in TABLES.items()}
    for name in ("keys", "instances"):
        table = TABLES[f"{name}/large"]
        rows[f"small-follower/{name}"] = (check_small_follower, table)
        rows[f"lowered-limit/{name}"] = (check_lowered_limit, table)
        for moment in ("start", "growth"):
            rows[f"small-edge/{name}/{moment}"] = (check_small_edge, name, moment)
    for percent in (0, 20, 40, 100):
        rows[f"quota/restore-over/{percent}"] = (check_restore_over_data, percent)
        for size, cores in ((256, 2), (384, 2), (256, 16), (384, 16), (1024, 16), (576, 64)):
            name = f"quota/restore-over/{percent}/rlimit-{size}/cores-{cores}"
            rows[name] = (check_restore_over_data, percent, size * MIB, cores)
    for cores in (2, 16):
        rows[f"data-limit/restores/cores-{cores}"] = (check_repeated_restores, cores)
        rows[f"data-limit/changing-sizes/cores-{cores}"] = (check_changing_sizes, cores)
        rows[f"overload/undone-deletion/cores-{cores}"] = (check_undone_deletion, cores)
        rows[f"overload/catalog/cores-{cores}"] = (check_catalog_reads, cores)
        rows[f"overload/restores/busy-peers/cores-{cores}"] = (check_restore_beside_busy_servers, cores)
        for percent in (0, 33, 90):
            rows[f"overload/restores/{percent}/cores-{cores}"] = (check_two_restores, cores, percent)
        for api, shape in itertools.product(READERS_BY_API, LISTED):
            rows[f"overload/reads/{api}/{shape}/cores-{cores}"] = (check_parallel_reads, api, shape, cores)
    # Only a server of this size starts 16 worker threads.
    rows["overload/reads/large-server"] = (check_parallel_reads, "gateway", "values", 16, 4 * SERVER)
    rows["overload/restores/large-server"] = (check_two_restores, 16, 33, 4 * SERVER)
    rows |= {f"old-states/{it}": (check_old_states, it) for it in ("backups", "watches", "edges")}
    rows |= {
        "old-states/restore": (check_restore_beside_backup,),
        "watched-deletion/turns": (check_large_revision,),
        "watched-deletion/large": (check_watched_deletion, TABLES["keys/large"]),
        "watched-deletion/tiny": (check_watched_deletion, TABLES["keys/tiny"]),
        "overload/restores/full-peer": (check_restore_beside_full_server,),
        "overload/restores/repeated-values": (check_previews_of_repeated_values,),
        "overload/restores/new-clients": (check_restore_beside_new_clients,),
        "overload/restores/full-volumes": (check_restore_beside_full_volumes,),
        "overload/restores/paused-peer": (check_restore_at_paused_server,),
        "overload/forwarded-reads": (check_reads_through_edge,),
        "overload/forwarded-queries": (check_waiters_at_edge, "consul"),
        "overload/forwarded-watches": (check_waiters_at_edge, "etcd"),
        "overload/large-event": (check_large_event,),
        "overload/watch-streams": (check_watch_streams,),
        "overload/follower-transactions": (check_transactions_at_follower,),
        "overload/commands": (check_commands_beside_server,),
        "overload/etcd-file": (check_etcd_file_beside_server,),
        "overload/full-relay": (check_restore_at_full_relay,),
        "configured-limit": (check_configured_limit,),
        "small-follower/update": (check_update_of_small_server,),
        "small-follower/reads": (check_reads_through_small_server,),
        "small-follower/dropped-keys": (check_keys_dropped_by_small_server,),
        "small-follower/apps": (check_apps_of_small_server,),
        "small-restart/cgroup": (check_small_restart, 96 * MIB, False),
        "small-restart/rlimit": (check_small_restart, SERVER, True),
        "small-leader": (check_small_leader,),
        "small-newcomer": (check_small_newcomer,),
        "small-follower/history": (check_small_follower, TABLES["history/large"]),
        "quota/values": (check_values,),
        "quota/too-large/values": (check_large_quota, VALUES),
        "quota/too-large/tiny": (check_large_quota, TABLES["keys/tiny"]),
        "too-small-to-start/values": (check_too_small_to_start, 640 * KIB),
        "too-small-to-start/requests": (check_too_small_to_start, 1900 * KIB),
        "small-newcomer-with-data": (check_small_newcomer_with_data,),
        "growing-values": (check_growing_values,),
        "response-cache": (check_response_cache,),
        "small-volume": (check_small_volume,),
        "pools/server": (check_pools, "server"),
        "pools/sidecar": (check_pools, "sidecar"),
        "connections/descriptors": (check_descriptors,),
        "connections/http2-heads": (check_http2_heads,),
        "connections/idle": (check_connections, 0),
        "connections/large-heads": (check_connections, 60 * KIB),
        "link/large": (check_link, 250, [f"{n:04000}" for n in range(64)]),
        "link/tags": (check_link, 1100, [f"{n:x}" for n in range(4096)]),
        "link/tiny": (check_link, 120_000, []),
        "probes/large-bodies": (check_probes, 16, 64 * MIB, 0),
        "probes/large-headers": (check_probes, 1024, 8 * KIB, 380 * KIB),
    }
    return {f"memory/{name}": partial(run_cell, f"memory/{name}", *row) for name, row in rows.items()}
