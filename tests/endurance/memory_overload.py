"""The cells of the matrix of memory in which large reads and restores meet a nearly full store."""

import collections
import contextlib
import json
import os
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from harness.server import HTTP_PORT
from harness.wait import require

from .cluster import DEADLINE, wait_until
from .memory_limit import AMPLE, KIB, MIB, SERVER, read_anonymous_memory
from .memory_load import encode, random_text, require_reads
from .memory_quota import ROWS, VALUES, count_rows, start_three, try_restore
from .memory_tables import (
    Filler,
    Table,
    etcd,
    is_out_of_space,
    key_range,
    keys,
    put,
    restart,
)

READERS = 16
READS = 8
WATCHERS = 1500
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


def save_full_store(server, size):
    """Returns the backup's path, and the number of its keys."""
    require(is_out_of_space(Filler(server, VALUES).grow(size)), "no write was refused")
    backup = str(server.cluster.directory / "backup")
    require(server.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    return backup, count_rows(server)[0]


def grow_to(filler, percent, step):
    """Fills this share of the quota."""
    server = filler.agent
    while server.status()["size"] < server.status()["quota"] * percent // 100:
        filler.grow_unrefused(step)
    del server.cluster.remarks[:-1]


def check_undone_deletion(cluster, cores):
    """Two thirds of a nearly full store are deleted, and the updates of the rest scatter its pages."""
    size = 2 * SERVER
    server = start_with_cores(cluster, cores, size)
    filler = Filler(server, VALUES)
    grow_to(filler, 95, 2 * MIB)
    backup, expected = str(cluster.directory / "backup"), count_rows(server)[0]
    require(server.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    filler.shrink(2 / 3)
    kept = [number for number, _ in filler.created[len(filler.created) * 2 // 3 :]]
    for _, response in filler.exchange(random.Random(1).choices(kept, k=3 * len(kept)), VALUES.create):
        require(response.status == 200, f"an update was refused: {response}")
    would_fit = try_restore(server, backup, "--dry-run")
    require(try_restore(server, backup) == would_fit, "the dry run has another verdict")
    cluster.remarks.append("restored" if would_fit else "refused")
    require(would_fit or try_restore(server, backup, "--keys-only"), "the refusal's way does not work")
    require(count_rows(server)[0] == expected, "keys are missing after the restore")
    restart(server)


def delete_and_compact(server):
    server.must(*etcd("kv/deleterange", **key_range("k")))
    # The server may have compacted up to the deletion by itself.
    response = server.call(*etcd("kv/compaction", revision=server.status()["revision"]))
    require(response.status == 200 or "has been compacted" in response.text, f"cannot compact: {response}")


def check_two_restores(cluster, cores, percent, memory=SERVER):
    """Two restores and two dry runs of a full backup meet other data, with its history, and readers."""
    server = start_with_cores(cluster, cores, memory)
    backup, _ = save_full_store(server, memory)
    delete_and_compact(server)
    grow_to(Filler(server, keys(ROWS, 0)), percent, MIB // 4)
    with ThreadPoolExecutor(4 + READERS) as pool:
        restores = [pool.submit(server.cli, "snapshot", "restore", *it, backup) for it in 2 * [[], ["--dry-run"]]]
        while not all(restore.done() for restore in restores):
            list(pool.map(lambda _: read_by_gateway(server, "k"), range(READERS)))
    cluster.remarks.append(f"exit codes {[restore.result().returncode for restore in restores]}")
    delete_and_compact(server)
    # The memory returns some seconds later.
    wait_until("the backup fits after a deletion", lambda: try_restore(server, backup))
    restart(server)


def check_restore_beside_busy_servers(cluster, cores):
    """The server that receives the restore is idle, while clients list keys at the others."""
    for server in cluster.add_servers(3):
        cluster.limit(server, SERVER).env["TOKIO_WORKER_THREADS"] = str(cores)
    idle, *busy = cluster.start_servers()
    backup, _ = save_full_store(idle, SERVER)
    delete_and_compact(idle)
    filler = Filler(idle, keys(ROWS, 0))
    grow_to(filler, 20, MIB // 4)
    restart(idle)
    listing = etcd("kv/range", limit=5000, serializable=True, **key_range("k"))
    with ThreadPoolExecutor(1 + 2 * READERS) as pool:

        def read(times):
            list(pool.map(lambda server: [server.call(*listing) for _ in range(times)], busy * READERS))

        read(READS)
        restore = pool.submit(try_restore, idle, backup)
        while not restore.done():
            read(2)
    cluster.remarks.append("restored" if restore.result() else "refused")
    for server in busy:
        require(count_rows(server) == count_rows(idle), f"{server.name} has other keys")


def check_restore_beside_full_server(cluster):
    """The server that receives the restore has room for it, but the connections of another have taken that."""
    idle, busy, _ = start_three(cluster, 3 * [SERVER])
    backup, expected = save_full_store(idle, SERVER)
    delete_and_compact(idle)
    grow_to(Filler(idle, VALUES), 20, MIB)
    with contextlib.ExitStack() as watches:
        for number in range(WATCHERS):
            watch = watches.enter_context(contextlib.closing(busy.connect()))
            requests = ({"create_request": {"key": encode(f"{number}/{it}")}} for it in range(20))
            watch.request("POST", "/v3/watch", "".join(map(json.dumps, requests)))
            watch.getresponse()
        wait_until("the idle server has room", lambda: read_anonymous_memory(idle) < SERVER // 4)
        taken = read_anonymous_memory(busy)
        require(taken > SERVER // 3, f"the clients take too little memory for this cell: {taken}")
        for flags in (["--dry-run"], []):
            require(not try_restore(idle, backup, *flags), f"the busy server was not measured: {flags}")
    require(try_restore(idle, backup, "--keys-only"), "the refusal's way does not work")
    require(count_rows(busy)[0] == expected, "keys are missing after the restore")


def put_repeated(value, number):
    pairs = ({"key": encode(f"k/{number}/{row}"), "value": value} for row in range(ROWS))
    return etcd("kv/txn", success=[{"request_put": pair} for pair in pairs])


def check_previews_of_repeated_values(cluster):
    """The whole backup is smaller than one piece of a random one, and two dry runs unpack it at once."""
    size = 2 * SERVER
    server = cluster.start_server(size)
    backup = str(cluster.directory / "backup")
    for is_saved in (True, False):
        delete_and_compact(server)
        create = partial(put_repeated, encode(random_text(4000)))
        grow_to(Filler(server, replace(VALUES, create=create)), 90, 2 * MIB)
        require(not is_saved or server.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    with ThreadPoolExecutor(2) as pool:
        verdicts = list(pool.map(lambda _: try_restore(server, backup, "--dry-run"), range(2)))
    cluster.remarks.append(f"verdicts {verdicts}")
    require_reads(server)


def check_commands_beside_server(cluster):
    """The commands share the server's limit, as with `kubectl exec`, and use pipes."""
    server = cluster.start_server()
    backup, expected = save_full_store(server, SERVER)
    address = ["--http-addr", f"{server.ip}:{HTTP_PORT}"]
    for words in (["save", "-", *address], ["inspect", "-"], ["restore", "-", *address]):
        with open(backup, "rb") as file:
            command = [cluster.program, "snapshot", *words]
            streams = {"stdin": file, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
            process = subprocess.Popen(command, preexec_fn=server.set_limits, **streams)  # noqa: PLW1509 - as for agents
            with contextlib.closing(process.stderr):
                error = process.stderr.read()
            _, status, usage = os.wait4(process.pid, 0)
        require(status == 0, f"{words[0]}: {error}")
        cluster.remarks.append(f"{words[0]} {usage.ru_maxrss // KIB} MiB")
    require(count_rows(server)[0] == expected, "keys are missing after the restore")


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
