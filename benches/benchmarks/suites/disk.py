"""What one server sends to the disk for a put, beside etcd. Needs root, or kernel.perf_event_paranoid -1.

The figures come from the tracepoint block:block_rq_issue, because write_bytes in /proc/PID/io counts a whole
large folio of the page cache when 4 KiB of it are written. They exclude the file system's journal, and writes
before the first put: Remora fills its next log segments with zeros.

put   keys of 12 bytes and values of 192, on SIZE connections
"""

import re
import signal
import subprocess
import time
from pathlib import Path

from harness.server import Server
from harness.tools import need
from harness.wait import require, wait_until

from benchmarks import load
from benchmarks.figures import RATE, Figures, Metric
from benchmarks.suites.kv import WRITTEN_KEYS, json_put
from benchmarks.workloads import Run, Suite, Workload


def await_no_writes(server: Server) -> None:
    def written() -> str:
        return Path(f"/proc/{server.pid}/io").read_text().split("write_bytes:")[1].split()[0]

    def is_quiet() -> bool:
        before = written()
        time.sleep(1)
        return written() == before

    wait_until("a second without writes", is_quiet)


def read_writes(trace: str) -> list[int]:
    """Returns the length in bytes of each write that was sent to the disk."""
    events = subprocess.check_output(["perf", "script", "-i", trace, "-F", "trace:trace"], text=True)
    # Fields: device, kind of request (W is a write), bytes.
    return [int(length) for length in re.findall(r"^\s*\d+,\d+ \w*W\w* (\d+) ", events, re.MULTILINE)]


def measure(run: Run) -> Figures:
    need("perf", "linux-perf")
    [server] = run.start(1)
    await_no_writes(server)
    trace = f"{run.fleet.dir}/perf.data"
    record = ["perf", "record", "-q", "-e", "block:block_rq_issue", "-p", str(server.pid), "-o", trace]
    with subprocess.Popen(record) as perf:
        try:
            time.sleep(1)
            require(perf.poll() is None, "perf cannot record block:block_rq_issue")
            with load.connect(server, json_put("v" * 192), run.size, WRITTEN_KEYS) as connections:
                tally = connections.run("seconds", run.options.seconds)
            await_no_writes(server)
        finally:
            perf.send_signal(signal.SIGINT)
    writes = read_writes(trace)
    require(writes, "no write has reached a disk")
    return {
        RATE: tally.requests / tally.seconds,
        Metric("bytes per put"): sum(writes) / tally.requests,
        Metric("disk requests per put", 2): len(writes) / tally.requests,
    }


SUITE: Suite = {"put": Workload(measure, ("etcd",), (1, 64), benches=("kv_load",))}
