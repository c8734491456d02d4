"""Many watches on one server, beside etcd.

prefix   SIZE watches of one prefix on 20 connections. The server gets --write-rate puts per second, first without them
"""

import threading
from functools import partial

from harness.server import Server

from benchmarks import load
from benchmarks.figures import Figures, Metric
from benchmarks.workloads import Run, Suite, Workload

SAMPLE_SECONDS = 0.2
# The numbers on the first and the last line of benches/watches.rs.
WITHOUT_WATCHES = [Metric("p50 of puts without watches, ms", 2), Metric("p99 of puts without watches, ms", 2)]
WITH_WATCHES = [
    Metric("p50 of puts with watches, ms", 2),
    Metric("p99 of puts with watches, ms", 2),
    Metric("events/s", higher_is_better=True),
    Metric("events delivered, %", 1, higher_is_better=True),
    Metric("p50 of an event's delay, ms"),
    Metric("p99 of an event's delay, ms"),
    Metric("from the last write to the last event, s", 2),
]


def sample_peak(server: Server, stop: threading.Event) -> float:
    peak = 0.0
    while not stop.wait(SAMPLE_SECONDS):
        peak = max(peak, server.memory().resident)
    return peak


def measure(run: Run) -> Figures:
    [server] = run.start(1)
    with load.generator("watches", server.address, run.size, run.options.write_rate, run.options.seconds) as program:
        figures = dict(zip(WITHOUT_WATCHES, program.read(), strict=True))
        before = server.memory().resident
        program.read("watching")
        idle = server.memory().resident
        cpu = server.cpu()
        with load.background(partial(sample_peak, server)) as peak:
            figures.update(zip(WITH_WATCHES, program.read(), strict=True))
        after = server.memory().resident
        return {
            **figures,
            Metric("CPU time with watches, s", 2): server.cpu() - cpu,
            Metric("resident before, MB", 1): before,
            Metric("resident with idle watches, MB", 1): idle,
            Metric("resident at most, MB", 1): max(peak.result(), after),
            Metric("resident afterwards, MB", 1): after,
        }


SUITE: Suite = {"prefix": Workload(measure, ("etcd",), (10_000,), benches=("watches",))}
