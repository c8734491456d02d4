"""How long three servers acknowledge no write after their leader stops, beside etcd.

One writer per server puts as fast as it can, and retries after 5 ms. The figure is the longest time between
two acknowledged puts of any writers. A run stops the leader SIZE times, and restarts it in between.

kill             `kill -9`; a writer gives up a request after 1 s
kill-impatient   the same after 100 ms. A request that is lost with the leader then adds little to the outage
stop             SIGTERM
"""

import contextlib
import http.client
import json
import signal
import statistics
import threading
import time
from collections.abc import Sequence
from functools import partial
from itertools import pairwise

from harness.client import encode
from harness.server import Server
from harness.wait import wait_until

from benchmarks import load
from benchmarks.figures import Figures, Metric
from benchmarks.workloads import Run, Suite, Workload

PUT = json.dumps({"key": encode("bench"), "value": encode("x" * 64)}).encode()
RETRY_SECONDS = 0.005
OUTAGE = Metric("time without writes, ms")


class Writer:
    """Puts through one server, and records the time of each acknowledgement."""

    def __init__(self, server: Server, timeout: float) -> None:
        self.connection = http.client.HTTPConnection(server.ip, server.port, timeout=timeout)
        self.acknowledged: list[float] = []

    def run(self, stop: threading.Event) -> None:
        while not stop.is_set():
            if self.put():
                self.acknowledged.append(time.monotonic())
            else:
                time.sleep(RETRY_SECONDS)
        self.connection.close()

    def put(self) -> bool:
        try:
            self.connection.request("POST", "/v3/kv/put", PUT)
            response = self.connection.getresponse()
            return b'"revision"' in response.read() and response.status == 200
        except (OSError, http.client.HTTPException):
            self.connection.close()
            return False


def await_writes(writers: Sequence[Writer]) -> None:
    """Waits until each writer has had 20 more acknowledgements, and then for half a second."""
    marks = {writer: len(writer.acknowledged) + 20 for writer in writers}
    wait_until("every server takes writes", lambda: all(len(w.acknowledged) > mark for w, mark in marks.items()))
    time.sleep(0.5)


def measure_outage(run: Run, writers: dict[Server, Writer], how: int) -> float:
    await_writes(list(writers.values()))
    leader = run.leader(list(writers))
    start = time.monotonic()
    leader.end(how)
    # Twice, in case the first new leader does not last.
    for _ in range(2):
        await_writes([writer for server, writer in writers.items() if server is not leader])
    end = time.monotonic()
    leader.start()
    times = sorted(at for writer in writers.values() for at in writer.acknowledged if start < at < end)
    return max(later - earlier for earlier, later in pairwise([start, *times, end]))


def measure(how: int, timeout: float, run: Run) -> Figures:
    writers = {server: Writer(server, timeout) for server in run.start(3)}
    with contextlib.ExitStack() as stack:
        for writer in writers.values():
            stack.enter_context(load.background(writer.run))
        outages = [measure_outage(run, writers, how) * 1000 for _ in range(run.size)]
    return {
        OUTAGE: statistics.median(outages),
        Metric("the longest of a run, ms"): max(outages),
    }


SUITE: Suite = {
    "kill": Workload(partial(measure, signal.SIGKILL, 1.0), ("etcd",), (3,)),
    "kill-impatient": Workload(partial(measure, signal.SIGKILL, 0.1), ("etcd",), (3,)),
    "stop": Workload(partial(measure, signal.SIGTERM, 1.0), ("etcd",), (3,)),
}
