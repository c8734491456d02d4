"""The cells of the matrix of memory about the quota, and about servers that are too small for it."""

import base64
import os
import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from harness.wait import require

from .cluster import observe, wait_until
from .memory_limit import AMPLE, KIB, MIB, SERVER
from .memory_load import encode, random_text, require_clear, require_reads
from .memory_tables import Filler, etcd, is_out_of_space, key_range, keys, restart

VALUE = 4 * KIB
ROWS = 100
# Seconds within which the leader gives a learner its vote.
PROMOTION_TIME = 15


def put_values(number):
    values = (base64.b64encode(os.urandom(VALUE)).decode() for _ in range(ROWS))
    pairs = ({"key": encode(f"k/{number}/{row}"), "value": value} for row, value in enumerate(values))
    return etcd("kv/txn", success=[{"request_put": pair} for pair in pairs])


VALUES = replace(keys(ROWS, 0), create=put_values)


def count_rows(agent):
    request = etcd("kv/range", **key_range("k"), count_only=True)
    count = wait_until("keys can be counted", lambda: agent.must(*request)).json().get("count")
    return count, len(agent.must("GET", "/v1/catalog/nodes?consistent").json())


def start_three(cluster, sizes):
    """Returns the servers, of which the first leads."""
    for server, size in zip(cluster.add_servers(3), sizes, strict=True):
        cluster.limit(server, size)
    first, *_ = cluster.start_servers()
    if (leader := cluster.leader()) is not first:
        leader.must("POST", "/admin/servers/transfer-leader", {"id": first.name})
    return cluster.servers


def compact(server):
    server.must(*etcd("kv/compaction", revision=server.status()["revision"]))


def require_one_full_quota(server):
    """Everything that an operator watches must show the same, full quota."""
    status = server.status()
    lines = server.must("GET", "/metrics").text.splitlines()
    metrics = {name: int(value) for name, value, *_ in map(str.split, lines) if name.endswith("_bytes")}
    quotas = {
        status["quota"],
        status["storage"]["live"]["max"],
        server.must("GET", "/admin/servers").json()["quota"],
        int(server.must(*etcd("maintenance/status")).json()["dbSizeQuota"]),
        metrics["etcd_server_quota_backend_bytes"],
        metrics["remora_storage_live_max_bytes"],
    }
    require(len(quotas) == 1, f"there are several quotas: {quotas}")
    sizes = [status["size"], metrics["remora_storage_quota_used_bytes"], metrics["etcd_mvcc_db_total_size_in_bytes"]]
    require(min(sizes) > 0.98 * status["quota"], f"{sizes} of {quotas} do not look full")
    require("NOSPACE" in server.must(*etcd("maintenance/alarm", action="GET")).text, "there is no alarm")
    require("writes are refused" in server.log(), "the refusal is not logged")


def check_values(cluster):
    """Full servers survive the worst catch-up, in which no value is left as it was."""
    size = 512 * MIB
    leader, follower, lagging = start_three(cluster, [size] * 3)
    filler = Filler(leader, VALUES)
    require(is_out_of_space(filler.grow(size)), "no write was refused")
    expected = count_rows(leader)
    stored = int(expected[0]) * VALUE
    cluster.remarks.append(f"{stored // MIB} MiB of values")
    require(stored >= 170 * MIB, f"only {stored // MIB} MiB fit")
    require_one_full_quota(leader)

    wait_until("the follower has all keys", lambda: count_rows(lagging) == expected)
    lagging.kill()
    for _, response in filler.exchange([number for number, _ in filler.created], put_values):
        require(response.status == 200, f"a value was not replaced: {response}")
    require(count_rows(lagging.start().wait_ready()) == expected, "the follower has not caught up")
    restart(follower)

    backup = str(cluster.directory / "backup")
    result = leader.cli("snapshot", "save", backup)
    # These servers have no backup key, so that one warning is expected.
    warnings = [line for line in result.stderr.splitlines() if "warning" in line and "backup_key_file" not in line]
    require(result.returncode == 0 and not warnings, result.stderr)
    for server in cluster.servers:
        server.stop()
    with type(cluster)() as other:
        empty = other.start_server(size)
        result = empty.cli("snapshot", "restore", backup)
        require(result.returncode == 0, f"cannot restore the backup: {result.stderr}")
        require(count_rows(empty)[0] == expected[0], "keys are missing after the restore")
        cluster.remarks.append(f"restore: {other.summarize()}")


def try_restore(server, backup, *flags):
    """Returns whether the restore has succeeded. It may fail only for lack of memory."""
    result = server.cli("snapshot", "restore", *flags, backup)
    server.require_running()
    require(result.returncode == 0 or "memory" in result.stderr.splitlines()[-1], result.stderr)
    return result.returncode == 0


def check_restore_over_data(cluster, percent, data_limit=None, workers=2):
    """A backup of a full server meets other data, which fills this share of the quota."""
    if data_limit:
        server = cluster.start_server_with_data_limit(data_limit, workers)
    else:
        server = cluster.start_server()
    require(is_out_of_space(Filler(server, VALUES).grow(data_limit or SERVER)), "no write was refused")
    backup = str(cluster.directory / "backup")
    require(server.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    # The alarm would refuse the restore of deleted keys.
    server.must(*put_values(1))
    result = server.cli("snapshot", "restore", "--dry-run", "--prefix", "k/1/", backup)
    require(f" {ROWS} " in result.stdout, f"a full server has no summary of its own backup: {result.stderr}")

    server.must(*etcd("kv/deleterange", **key_range("k")))
    Filler(server, VALUES).grow(server.status()["quota"] * percent // 100)
    for flags in (["--dry-run"], []):
        outcome = "done" if try_restore(server, backup, *flags) else "refused"
        cluster.remarks.append(f"{' '.join(['restore', *flags])}: {outcome}")
    require_reads(server)


def check_large_quota(cluster, table):
    """The operator's quota wins, and still kills no server."""
    server = cluster.start_server(config={"limits": {"quota": "1GiB"}})
    wait_until("the server is named", lambda: "too small for the quota of 1 GiB" in server.diagnose())
    Filler(server, table).fill()
    require(server.status()["size"] > 90 * MIB, "the automatic quota still applies")
    require("NOSPACE" in server.must(*etcd("maintenance/alarm", action="GET")).text, "there is no alarm")
    server.must("PUT", "/v1/agent/service/register", {"Name": "web"})
    with ThreadPoolExecutor(8) as pool:
        for response in pool.map(lambda n: server.call(*etcd("kv/range", **key_range("k"), limit=n * 1000)), range(8)):
            require_clear("a large read", response)
    restart(server)
    require_clear("the deletion", server.call(*etcd("kv/deleterange", **key_range("k"))))
    server.wait_writable()


def check_small_follower(cluster, table):
    large, _, small = start_three(cluster, [AMPLE, AMPLE, SERVER])
    wait_until("the small server is named", lambda: "too small for the quota" in large.diagnose())
    quota = large.status()["quota"]
    filler = Filler(large, table)
    filler.grow_unrefused(SERVER * 5 // 4)

    def is_reported():
        small.require_running()
        output = large.diagnose()
        return "its memory is full" in output and "failure tolerance 0" in output

    wait_until("the small server stays behind", is_reported)
    small.kill()
    filler.require_writes()
    small.start()
    wait_until("it says so after a restart", lambda: "stays behind" in small.log() and is_reported())
    require(large.status()["quota"] == quota, "the small server has changed the quota")
    filler.shrink(0.95 if table.delete else 0)
    compact(large)
    require(count_rows(small.wait_ready()) == count_rows(large), "the servers have decided differently")


def check_apps_of_small_server(cluster):
    """The apps beside a server that stays behind keep their health, also after a reboot."""
    large, _, small = start_three(cluster, [AMPLE, AMPLE, SERVER])

    def register(name):
        small.must("PUT", "/v1/agent/service/register", {"Name": name, "Check": {"TTL": "10m"}})

    def is_listed(name):
        return large.must("GET", f"/v1/health/service/{name}?passing").json()

    def require_results(name):
        for result, expected in [("pass", True), ("fail", False), ("pass", True)]:
            small.must("PUT", f"/v1/agent/check/{result}/service:{name}")
            require(bool(is_listed(name)) == expected, f"the catalog lacks the result {result} of {name}")

    register("before")
    Filler(large, keys(1, 640 * KIB)).grow_unrefused(SERVER * 5 // 4)
    wait_until("the small server stays behind", lambda: "stays behind" in small.log())
    require_results("before")
    register("behind")
    require_results("behind")

    small.kill()
    wait_until("its node has failed", lambda: not is_listed("before"))
    small.start()
    wait_until("it takes a registration", lambda: register("restarted") or True)
    for name in ("before", "behind", "restarted"):
        require_results(name)
    require(len(small.must("GET", "/v1/agent/services").json()) == 3, "it does not list its apps")
    small.must("PUT", "/v1/agent/service/maintenance/before?enable=true")
    require(not is_listed("before"), "the catalog lacks the maintenance")
    small.must("POST", "/admin/agent/drain")
    require(not is_listed("behind"), "the catalog lacks the drain")
    wait_until("it still stays behind", lambda: "its memory is full" in large.diagnose())


def check_small_restart(cluster, size, uses_rlimit):
    """A server that has stayed behind replays large values at each start, and must survive that."""
    large, _, small = start_three(cluster, [AMPLE, AMPLE, AMPLE if uses_rlimit else size])
    if uses_rlimit:
        restart(cluster.limit_data_segment(small, size))
    Filler(large, keys(1, 640 * KIB)).grow_unrefused(size * 5 // 4)

    def has_stayed_behind():
        small.require_running()
        return "stays behind" in small.log()

    # Each start begins a new log.
    for _ in range(3):
        wait_until("the small server stays behind", has_stayed_behind)
        small.kill()
        small.start()


def check_small_leader(cluster):
    """Tiny keys cost most to delete, so with them a small server stalls at its smallest state."""
    size = SERVER * 3 // 8
    small, large, _ = start_three(cluster, [size, AMPLE, AMPLE])
    # The small server may have bootstrapped the cluster, with a quota of its own size.
    wait_until("the quota follows the majority", lambda: large.status()["quota"] > size)
    filler = Filler(large, keys(100, 0))
    written = 0
    while "stays behind" not in small.log():
        small.require_running()
        require(written < size, f"a server with {size // MIB} MiB has not stalled after as many MiB of keys")
        filler.grow_unrefused(MIB)
        written += MIB
    handover, stall = (small.log().find(text) for text in ("transferring leadership", "stays behind"))
    require(0 <= handover < stall, "the leader has stalled before it handed over")


def check_small_newcomer_with_data(cluster):
    """It can hold the data, but with a vote it would lower the quota below that."""
    server = cluster.start_server(AMPLE)
    filler = Filler(server, keys(1, 640 * KIB))
    filler.grow_unrefused(SERVER * 3 // 8)
    newcomer = cluster.limit(cluster.add_edge("s2", role="server", has_disk=True), SERVER)
    newcomer.start().wait_ready()
    observe(PROMOTION_TIME, lambda: require(len(server.status()["voters"]) == 1, "it has a vote"))
    filler.require_writes()


def check_too_small_to_start(cluster, value_size):
    server = cluster.start_server(AMPLE)
    Filler(server, keys(1, value_size)).grow_unrefused(SERVER * 5 // 4)
    expected = count_rows(server)
    server.kill()
    cluster.limit(server, SERVER).start()
    wait_until("the server reports its memory", lambda: "too little memory" in server.diagnose())
    restart(cluster.limit(server, 2 * AMPLE))
    require(count_rows(server) == expected, "the state has not opened whole")


def check_growing_values(cluster):
    """The values grow through the allocator's size classes, and every 50th stays in its page."""
    server = cluster.start_server()
    total, written = 560 * MIB, 0
    text, jitter = random_text(12_000), random.Random(1)
    while written < total:
        puts = []
        for row in range(ROWS):
            size = int(1000 * 8 ** (written / total) * jitter.uniform(0.95, 1.05))
            key = f"k/{row}" if row % 50 else f"result/{written}"
            puts.append({"request_put": {"key": encode(key), "value": text[: size // 3 * 4]}})
            written += size
        response = server.call(*etcd("kv/txn", success=puts))
        server.require_running()
        require(not is_out_of_space(response), f"refused after {written // MIB} MiB: {response}")
    require_reads(server)
