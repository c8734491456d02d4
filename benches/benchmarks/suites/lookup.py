"""HTTP lookups on one server beside Consul, with 1,000 services of 3 instances.

health     /v1/health/service of every service in turn, on SIZE connections
blocking   SIZE blocking queries: their memory, the time until they return after a change, and the CPU time that
           they add to 1,000 changes per second of other services
"""

import time

from harness.server import Server
from harness.wait import require

from benchmarks import load
from benchmarks.catalog import PORT, Catalog
from benchmarks.figures import RESIDENT, Figures, Metric
from benchmarks.load import NUMBER, Generator
from benchmarks.workloads import Run, Suite, Workload

CATALOG = Catalog(services=1000, per_service=3, nodes=30)
HEALTH = load.http_request("GET", f"/v1/health/service/svc-{NUMBER}?passing", "", f'"Port":{PORT}')
SETTLE_SECONDS = 3


def start(run: Run) -> Server:
    [server] = run.start(1)
    CATALOG.register(server)
    time.sleep(SETTLE_SECONDS)
    return server


def measure_health(run: Run) -> Figures:
    server = start(run)
    resident = server.memory().resident
    with load.connect(server, HEALTH, run.size, CATALOG.services) as connections:
        return {**connections.measure([server], run.options.seconds), RESIDENT: resident}


def measure_changes(program: Generator, server: Server, phase: str) -> tuple[float, float]:
    """Returns the changes per second, and the server's CPU time for all of them."""
    program.read(phase)
    before = server.cpu()
    program.write()
    rate, *woken = program.read("changed")
    cpu = server.cpu() - before
    require(not any(woken), "queries returned for a change of another service")
    program.write()
    return rate, cpu


def measure_blocking(run: Run) -> Figures:
    server = start(run)
    with load.generator("lookup", server.address, run.size, run.options.seconds) as program:
        program.read("alone")
        before = server.memory().resident
        program.write()
        program.read("waiting")
        waiting = server.memory().resident
        program.write()
        median, last = program.read("woken")
        program.write()
        rate_alone, cpu_alone = measure_changes(program, server, "quiet")
        rate_beside, cpu_beside = measure_changes(program, server, "waiting")
        require(program.process.wait() == 0, "benches/lookup.rs has failed")
    return {
        Metric("from a change to the last response, ms"): last,
        Metric("to the median response, ms"): median,
        Metric("memory per query, KiB", 1): (waiting - before) * 1024 / run.size,
        Metric("changes/s without queries", higher_is_better=True): rate_alone,
        Metric("changes/s with queries", higher_is_better=True): rate_beside,
        Metric("CPU time that queries add, %"): 100 * (cpu_beside / cpu_alone - 1),
    }


SUITE: Suite = {
    "health": Workload(measure_health, ("consul",), (64,), benches=("kv_load",)),
    "blocking": Workload(measure_blocking, ("consul",), (10_000,), benches=("lookup",)),
}
