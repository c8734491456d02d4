"""What edges and leases cost a leader.

replicate   one server, while SIZE edge processes replicate --write-rate writes per second
sync        the start of an edge until it has 1,000 services of SIZE instances, and its memory afterwards
leases      the leader of three servers, while the other two keep SIZE leases alive (TTL 10 s, three times per TTL)
"""

import re
import subprocess
import threading
import time
from collections.abc import Callable

from harness.client import Client
from harness.server import Server
from harness.tools import need
from harness.wait import require, wait_until

from benchmarks import load
from benchmarks.catalog import Catalog
from benchmarks.figures import RESIDENT, Figures, Metric
from benchmarks.workloads import Run, Suite, Workload

SETTLE_SECONDS = 2
CORE = Metric("CPU, % of a core", 1)


def observe(server: Server, seconds: int, counter: Callable[[], int]) -> tuple[float, float]:
    """Returns the server's CPU use in percent of one core, and the growth of a counter per second."""
    cpu = server.cpu()
    count = counter()
    start = time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - start
    return 100 * (server.cpu() - cpu) / elapsed, (counter() - count) / elapsed


def measure_replication(run: Run) -> Figures:
    [server] = run.start(1)
    edges = [run.fleet.agent(number + 1, False, [0]) for number in range(run.size)]
    wait_until("the edges", lambda: all(map(Server.is_ready, edges)), 120, 0.2)
    written = 0

    def write(stop: threading.Event) -> None:
        nonlocal written
        client = Client(server)
        start = time.monotonic()
        while not stop.wait(start + written / run.options.write_rate - time.monotonic()):
            client.call("PUT", f"/v1/kv/bench/{written % 1000}", f"value {written}".ljust(128))
            written += 1

    with load.background(write):
        time.sleep(SETTLE_SECONDS)
        cpu, rate = observe(server, run.options.seconds, lambda: written)
    revision = server.status()["revision"]
    wait_until("the edges have all writes", lambda: all(edge.status()["revision"] == revision for edge in edges))
    return {Metric("writes/s", higher_is_better=True): rate, CORE: cpu, RESIDENT: server.memory().resident}


def measure_sync(run: Run) -> Figures:
    [server] = run.start(1)
    Catalog(services=1000, per_service=run.size, nodes=1000, tags=("v1",)).register(server)
    applied = server.status()["applied"]
    start = time.monotonic()
    edge = run.fleet.agent(1, False, [0])
    wait_until("the edge has the catalog", lambda: edge.is_ready() and edge.status()["applied"] >= applied)
    seconds = time.monotonic() - start
    time.sleep(SETTLE_SECONDS)
    memory = edge.memory()
    return {
        Metric("from the start to ready, ms"): seconds * 1000,
        Metric("edge, resident, MB", 1): memory.resident,
        Metric("edge, anonymous, MB", 1): memory.anonymous,
        Metric("server, resident, MB", 1): server.memory().resident,
    }


def count_segments(server: Server) -> int:
    """Returns how many TCP data segments a server has received and sent on its peer port."""
    sockets = subprocess.check_output(["ss", "-tinH", "state", "established", "src", f"{server.ip}:8300"], text=True)
    return sum(map(int, re.findall(r"data_segs_(?:in|out):(\d+)", sockets)))


def measure_leases(run: Run) -> Figures:
    need("ss", "iproute2")
    [leader] = run.start(1)
    addresses = [f"{run.fleet.ip(number)}:8300" for number in range(3)]
    with load.generator("leases", *addresses, run.size, run.options.seconds + 5, join_token=leader.token) as program:
        program.read("ready")
        cpu, segments = observe(leader, run.options.seconds, lambda: count_segments(leader))
        rate, failed = program.read()
        require(program.process.wait() == 0, "benches/leases.rs has failed")
    require(not failed, f"{failed:.0f} keep-alives have failed")
    return {Metric("keep-alives/s", higher_is_better=True): rate, CORE: cpu, Metric("TCP segments/s"): segments}


SUITE: Suite = {
    "replicate": Workload(measure_replication, sizes=(0, 50, 200)),
    "sync": Workload(measure_sync, sizes=(1, 100)),
    "leases": Workload(measure_leases, sizes=(10_000,), benches=("leases",)),
}
