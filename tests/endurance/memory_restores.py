"""The cells of the matrix of memory in which restores meet other data, clients and small volumes."""

import contextlib
import json
import os
import random
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from harness.server import HTTP_PORT
from harness.wait import require

from .cluster import run, wait_until
from .memory_limit import AMPLE, KIB, MIB, SERVER, read_anonymous_memory
from .memory_load import Connection, encode, random_text, require_reads
from .memory_overload import READERS, READS, read_by_gateway, start_with_cores
from .memory_quota import ROWS, VALUES, count_rows, start_three, try_restore
from .memory_tables import Filler, etcd, is_out_of_space, key_range, keys, restart

WATCHERS = 1500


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
    # On a busy machine, it takes longer than a request waits.
    wait_until("the keys are deleted", lambda: server.must(*etcd("kv/deleterange", **key_range("k"))))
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


def open_watches(agent, stack, connections):
    for number in range(connections):
        watch = stack.enter_context(contextlib.closing(agent.connect()))
        requests = ({"create_request": {"key": encode(f"{number}/{it}")}} for it in range(20))
        watch.request("POST", "/v3/watch", "".join(map(json.dumps, requests)))
        watch.getresponse()


def check_restore_at_paused_server(cluster):
    """A server whose clients have taken the room for a restore cannot say so, and applies it later."""
    idle, busy, _ = start_three(cluster, 3 * [SERVER])
    backup, tiny = str(cluster.directory / "backup"), keys(ROWS, 0)
    grow_to(Filler(idle, tiny), 97, MIB // 8)
    expected = count_rows(idle)[0]
    require(idle.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    delete_and_compact(idle)
    # The entries of the restore must reach the paused server, and no snapshot in their place.
    with contextlib.ExitStack() as watches, ThreadPoolExecutor(1) as pool:
        open_watches(busy, watches, 2 * WATCHERS)
        cluster.remarks.append(f"clients: {read_anonymous_memory(busy) // MIB} MiB")
        busy.process.send_signal(signal.SIGSTOP)
        watches.callback(busy.process.send_signal, signal.SIGCONT)
        wait_until("it is listed as failed", lambda: try_restore(idle, backup, "--dry-run"), 120)
        index = idle.status()["applied"]
        restore = pool.submit(try_restore, idle, backup)
        wait_until("the staging has begun", lambda: restore.done() or idle.status()["applied"] > index + 1)
        busy.process.send_signal(signal.SIGCONT)
        # The servers are asked once more after the staging. If this one answers in time, it rightly refuses.
        is_restored = restore.result()
        cluster.remarks.append("restored" if is_restored else "refused")

        def waits():
            busy.require_running()
            # A server refuses at less memory than it waits at.
            return not is_restored or "once it has fewer clients" in busy.log()

        wait_until("it waits", waits)
        idle.wait_writable()
    if not is_restored:
        require(not count_rows(idle)[0], "a refused restore has written its keys")
        wait_until("the restore fits without the clients", lambda: try_restore(idle, backup))
    wait_until("it has the keys", lambda: count_rows(busy.wait_ready())[0] == expected, 120)


def check_restore_beside_full_server(cluster):
    """The server that receives the restore has room for it, but the connections of another have taken that."""
    idle, busy, _ = start_three(cluster, 3 * [SERVER])
    backup, expected = save_full_store(idle, SERVER)
    delete_and_compact(idle)
    grow_to(Filler(idle, VALUES), 20, MIB)
    with contextlib.ExitStack() as watches:
        open_watches(busy, watches, WATCHERS)
        wait_until("the idle server has room", lambda: read_anonymous_memory(idle) < SERVER // 4)
        taken = read_anonymous_memory(busy)
        require(taken > SERVER // 3, f"the clients take too little memory for this cell: {taken}")
        for flags in (["--dry-run"], []):
            require(not try_restore(idle, backup, *flags), f"the busy server was not measured: {flags}")
    require(try_restore(idle, backup, "--keys-only"), "the refusal's way does not work")
    require(count_rows(busy)[0] == expected, "keys are missing after the restore")


def check_restore_at_full_relay(cluster):
    """A relay and its edge have clients, and nearly fill their room with keys that the restore replaces."""
    server = cluster.start_server(AMPLE)
    relay = cluster.limit(cluster.add_edge("relay", role="relay"), SERVER).start().wait_ready()
    edge = cluster.limit(cluster.add_edge("edge", sources=[relay]), SERVER).start().wait_ready()
    backup = str(cluster.directory / "backup")
    filler = Filler(server, keys(1, 128 * KIB))
    for is_saved in (True, False):
        delete_and_compact(server)
        while server.status()["size"] < 92 * MIB:
            filler.grow_unrefused(MIB)
        server.must("PUT", "/v1/kv/marker", str(is_saved))
        require(not is_saved or server.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")

    def wait_for_marker(text):
        for agent in (relay, edge):
            read = partial(agent.call, "GET", "/v1/kv/marker?raw&stale")
            wait_until(f"{agent.name} reads {text}", lambda read=read: read().text == text)

    wait_for_marker("False")
    with contextlib.ExitStack() as clients:
        for agent in (relay, edge):
            open_watches(agent, clients, WATCHERS // 3)
        require(try_restore(server, backup), "the restore was refused")
        wait_for_marker("True")
    del cluster.remarks[:]
    cluster.remarks += [f"{it.name} dropped its keys" for it in (relay, edge) if "drops those first" in it.log()]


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


def run_beside(server, words, stdin):
    """Runs `remora snapshot` within the server's limit, as `kubectl exec` does. Returns its peak memory."""
    with open(stdin, "rb") as file:
        command = [server.cluster.program, "snapshot", *words]
        streams = {"stdin": file, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        process = subprocess.Popen(command, preexec_fn=server.set_limits, **streams)  # noqa: PLW1509 - as for agents
        with contextlib.closing(process.stderr):
            error = process.stderr.read()
        _, status, usage = os.wait4(process.pid, 0)
    require(status == 0, f"{words[0]}: {error}")
    server.cluster.remarks.append(f"{words[0]} {usage.ru_maxrss // KIB} MiB")
    return usage.ru_maxrss * KIB


def check_commands_beside_server(cluster):
    """The commands share the server's limit, and use pipes."""
    server = cluster.start_server()
    backup, expected = save_full_store(server, SERVER)
    address = ["--http-addr", f"{server.ip}:{HTTP_PORT}"]
    for words in (["save", "-", *address], ["inspect", "-"], ["restore", "-", *address]):
        run_beside(server, words, backup)
    require(count_rows(server)[0] == expected, "keys are missing after the restore")


def check_etcd_file_beside_server(cluster):
    """The same with a snapshot of etcd whose values nearly fill the quota."""
    count, size = 150, 500 * KIB
    source = subprocess.Popen(["etcd", "--data-dir", cluster.directory / "etcd"], stderr=subprocess.DEVNULL)
    cluster.cleanup.callback(source.wait)
    cluster.cleanup.callback(source.kill)
    etcdctl = partial(subprocess.run, capture_output=True, check=False)
    wait_until("etcd serves", lambda: etcdctl(["etcdctl", "endpoint", "health"]).returncode == 0)
    for number in range(count):
        etcdctl(["etcdctl", "put", f"k/{number}"], input=os.urandom(size), check=True)
    snapshot = cluster.directory / "etcd.db"
    etcdctl(["etcdctl", "snapshot", "save", snapshot], check=True)
    server = cluster.start_server()
    for words in (["inspect", snapshot], ["restore", snapshot, "--http-addr", f"{server.ip}:{HTTP_PORT}"]):
        require(run_beside(server, words, os.devnull) < count * size, f"{words[0]} holds the values")
    require(count_rows(server)[0] == str(count), "keys are missing after the restore")


def check_restore_beside_new_clients(cluster):
    """Clients come to the followers after those were asked, while a backup of a full store is staged."""
    size = 2 * SERVER
    leader, *followers = start_three(cluster, 3 * [size])
    backup, expected = save_full_store(leader, size)
    delete_and_compact(leader)
    grow_to(Filler(leader, VALUES), 15, MIB)
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as clients, open(backup, "rb") as file:
        restore = pool.submit(leader.call, "PUT", "/admin/snapshot", file.read())
        wait_until("the restore is staged", lambda: restore.done() or read_anonymous_memory(followers[0]) > size // 3)
        for number in range(WATCHERS):
            for follower in followers:
                client = clients.enter_context(contextlib.closing(Connection(follower, receive_buffer=4 * KIB)))
                if number % 10:
                    client.send(*etcd("watch", create_request=key_range("k")))
                else:
                    client.send("GET", f"/v1/kv/k/{number // 10}/?recurse&stale")
        require(restore.result().status == 200, f"the restore has failed: {restore.result()}")
        for follower in followers:
            wait_until("the follower has the keys", lambda it=follower: count_rows(it)[0] == expected)


def check_restore_beside_full_volumes(cluster):
    """Other files leave too little for the restore: first on one follower, and then on both."""
    for server in cluster.add_servers(3):
        cluster.limit(server, AMPLE).data_dir.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=512m,mode=700", "tmpfs", server.data_dir)
        cluster.cleanup.callback(run, "umount", server.data_dir)
    receiver, *others = cluster.start_servers()
    filler = Filler(receiver, VALUES)
    grow_to(filler, 80, 2 * MIB)
    backup = str(cluster.directory / "backup")
    require(receiver.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    delete_and_compact(receiver)

    def restore(*flags):
        return receiver.cli("snapshot", "restore", *flags, backup)

    for server in others:
        require(restore("--dry-run").returncode == 0, "a majority has room, but the dry run is refused")
        wait_until("the deletion frees the disk", lambda it=server: shutil.disk_usage(it.data_dir).free > 384 * MIB)
        run("fallocate", "--length", "368M", server.data_dir / "other")
    wait_until("the dry run is refused", lambda: "disk space" in restore("--dry-run").stderr)
    require("disk space" in restore().stderr.splitlines()[-1], "the restore has another verdict")
    filler.require_writes()
    (others[0].data_dir / "other").unlink()
    wait_until("the backup fits", lambda: restore().returncode == 0)
    filler.require_writes()
