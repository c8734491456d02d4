"""Many leases that expire together on one server, beside etcd.

leases   SIZE leases with one key each: the time until all are gone, and the latency of puts meanwhile
"""

import threading
import time
from functools import partial

from harness.client import Client, encode, in_parallel
from harness.server import Server
from harness.wait import require, wait_until

from benchmarks import load
from benchmarks.figures import Figures, Metric, percentile
from benchmarks.workloads import Run, Suite, Workload

MIN_GRANTS_PER_SECOND = 500


def time_puts(server: Server, stop: threading.Event) -> list[float]:
    """Returns the latency of each put, in milliseconds."""
    client = Client(server)
    latencies: list[float] = []
    while not latencies or not stop.wait(0.002):
        start = time.monotonic()
        client.etcd("kv/put", {"key": encode("beside"), "value": encode("x")})
        latencies.append((time.monotonic() - start) * 1000)
    return latencies


def measure(run: Run) -> Figures:
    [server] = run.start(1)
    deadline = time.monotonic() + 10 + run.size / MIN_GRANTS_PER_SECOND

    def grant(client: Client, number: int) -> None:
        client.etcd("lease/grant", {"ID": number + 1, "TTL": max(2, int(deadline - time.monotonic()))})
        client.etcd("kv/put", {"key": encode(f"held/{number}"), "lease": number + 1})

    in_parallel(server, run.size, grant)
    quiet_seconds = deadline - 3 - time.monotonic()
    require(quiet_seconds > 1, "granting the leases took longer than they live")
    with load.background(partial(time_puts, server)) as quiet:
        time.sleep(quiet_seconds)

    client = Client(server)
    require(client.count_keys("held/") == run.size, "leases have expired early")
    wait_until("the first expiry", lambda: client.count_keys("held/") < run.size, interval=0.05)
    start = time.monotonic()
    before = server.cpu()
    with load.background(partial(time_puts, server)) as busy:
        wait_until("the last expiry", lambda: client.count_keys("held/") == 0, 600, 0.1)
        seconds = time.monotonic() - start
    return {
        Metric("time until all are gone, s", 1): seconds,
        Metric("CPU time meanwhile, s", 2): server.cpu() - before,
        Metric("p99 of puts before, ms", 1): percentile(quiet.result(), 0.99),
        Metric("p99 of puts meanwhile, ms", 1): percentile(busy.result(), 0.99),
        Metric("slowest put meanwhile, ms", 1): max(busy.result()),
    }


SUITE: Suite = {"leases": Workload(measure, ("etcd",), (10_000,))}
