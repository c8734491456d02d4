"""How much data one server holds under a memory limit, beside etcd. Needs root, and a memory cgroup.

values   puts of random 4 KiB values under a limit of SIZE MiB, with a `kill -9` and a restart after every 32 MiB

The result is the most data with which the server has restarted. The run ends when a write is refused, when the
server is killed, or at SIZE MiB of values. etcd has the --snapshot-count of kubeadm, because it keeps that many
entries in memory.
"""

import base64
import contextlib
import http.client
import os
import signal
from collections.abc import Iterator

from harness.cgroup import find_parent_cgroup, limit_cgroup
from harness.client import Client, encode, in_parallel
from harness.server import Server
from harness.wait import Failure, require

from benchmarks.figures import Figures, Metric
from benchmarks.suites.keys import await_read, key
from benchmarks.workloads import Run, Suite, Workload

MIB = 2**20
VALUE_BYTES = 4096
STEP = 32 * MIB // VALUE_BYTES


@contextlib.contextmanager
def limited(server: Server, size: int) -> Iterator[None]:
    """Restarts the server in a cgroup, because Remora reads its limit at the start."""
    group = find_parent_cgroup() / f"remora-bench-{os.getpid()}"
    group.mkdir()
    try:
        limit_cgroup(group, size)
        server.before_exec = lambda: (group / "cgroup.procs").write_text(str(os.getpid()))
        restart(server)
        yield
    finally:
        server.end(signal.SIGKILL)
        group.rmdir()


def restart(server: Server) -> None:
    server.end(signal.SIGKILL)
    server.start()
    await_read(server)


def write_step(server: Server, first: int) -> bool:
    """Returns whether all writes have succeeded."""

    def put(client: Client, number: int) -> None:
        value = base64.b64encode(os.urandom(VALUE_BYTES)).decode()
        client.etcd("kv/put", {"key": encode(key(first + number)), "value": value})

    try:
        in_parallel(server, STEP, put)
    except (Failure, OSError, http.client.HTTPException):
        return False
    return True


def measure(run: Run) -> Figures:
    [server] = run.start(1)
    if run.contender.program == "etcd":
        server.arguments = [*server.arguments, "--snapshot-count", "10000"]
    held = 0
    with limited(server, run.size * MIB):
        for first in range(0, run.size * MIB // VALUE_BYTES, STEP):
            has_room = write_step(server, first)
            if not server.is_running():
                break
            try:
                restart(server)
            except Failure:
                break
            held = Client(server).count_keys("keys/")
            if not has_room:
                break
    require(held, "the server has not survived the first step")
    return {Metric("values, MB"): held * VALUE_BYTES / MIB}


SUITE: Suite = {"values": Workload(measure, ("etcd",), (512,))}
