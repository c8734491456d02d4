"""The memory of one server with a large catalog.

catalog   SIZE instances, 10 on each node and 100 of each service. Each has an address, a port, a tag and a check
"""

import time

from harness.wait import require

from benchmarks.catalog import Catalog
from benchmarks.figures import ANONYMOUS, RESIDENT, Figures, Metric
from benchmarks.workloads import Run, Suite, Workload

SETTLE_SECONDS = 2


def measure(run: Run) -> Figures:
    require(run.size % 100 == 0, "the number of instances must be a multiple of 100")
    catalog = Catalog(services=run.size // 100, per_service=100, nodes=run.size // 10, tags=("v1",), detailed=True)
    [server] = run.start(1)
    empty = server.memory().resident
    before = server.cpu()
    start = time.monotonic()
    catalog.register(server)
    seconds = time.monotonic() - start
    cpu = server.cpu() - before
    time.sleep(SETTLE_SECONDS)
    memory = server.memory()
    return {
        RESIDENT: memory.resident,
        ANONYMOUS: memory.anonymous,
        Metric("peak resident, MB", 1): memory.peak,
        Metric("bytes per instance"): (memory.resident - empty) * 2**20 / run.size,
        Metric("time to register, s", 1): seconds,
        Metric("CPU time per instance, us", 1): cpu / run.size * 1e6,
    }


SUITE: Suite = {"catalog": Workload(measure, sizes=(1_000_000,))}
