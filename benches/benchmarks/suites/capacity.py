"""How much data one server holds under a memory limit, beside etcd. Needs root, and a memory cgroup.

values   random values of 4 KiB, until a write is refused or the server is killed, under a limit of SIZE MiB

The data counts only if the server still has it after a restart. The run ends at SIZE MiB of values: etcd's
database is a file, whose pages the kernel can evict.
"""

import base64
import contextlib
import http.client
import os
import signal
from collections.abc import Iterator
from pathlib import Path

from harness.cgroup import find_parent_cgroup, limit_cgroup
from harness.client import Client, encode
from harness.server import Server
from harness.wait import Failure

from benchmarks.figures import ANONYMOUS, Figures, Metric
from benchmarks.suites.keys import await_read, key
from benchmarks.workloads import Run, Suite, Workload

MIB = 2**20
VALUE_BYTES = 4096
BATCH = 64


@contextlib.contextmanager
def limited(server: Server, size: int) -> Iterator[None]:
    """Restarts the server in a cgroup, because Remora reads its limit at the start."""
    group: Path = find_parent_cgroup() / f"remora-bench-{os.getpid()}"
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


def fill(server: Server, max_bytes: int) -> None:
    with contextlib.closing(Client(server)) as client, contextlib.suppress(Failure, OSError, http.client.HTTPException):
        for first in range(0, max_bytes // VALUE_BYTES, BATCH):
            pairs = (
                {"key": encode(key(number)), "value": base64.b64encode(os.urandom(VALUE_BYTES)).decode()}
                for number in range(first, first + BATCH)
            )
            client.etcd("kv/txn", {"success": [{"request_put": pair} for pair in pairs]})


def measure(run: Run) -> Figures:
    [server] = run.start(1)
    with limited(server, run.size * MIB):
        fill(server, run.size * MIB)
        was_killed = not server.is_running()
        restart(server)
        return {
            Metric("values after a restart, MB"): Client(server).count_keys("keys/") * VALUE_BYTES / MIB,
            Metric("killed while it was filled"): float(was_killed),
            ANONYMOUS: server.memory().anonymous,
        }


SUITE: Suite = {"values": Workload(measure, ("etcd",), (512,))}
