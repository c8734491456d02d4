"""Counts the instructions and system calls of running processes, with Valgrind's Callgrind."""

import contextlib
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from harness.fleet import Fleet
from harness.server import Server
from harness.tools import need
from harness.usage import process_tree
from harness.wait import Failure

from benchmarks.figures import percentile


class Counts(NamedTuple):
    # In user space.
    instructions: float
    system_calls: float
    # Valgrind turns these into system calls. Without it, they do not enter the kernel.
    clock_reads: float


class Period(NamedTuple):
    seconds: float
    counts: Counts


def parse_counts(status: str, trace: str) -> Counts:
    """Reads the response to `status internal`, and the output of --trace-syscalls."""
    threads = re.findall(r"^events-\d+: (\d+)", status, re.MULTILINE)
    if not threads:
        raise Failure(f"Callgrind reports no counts: {status}")
    # A call that blocks has a second entry for its result, with dots in place of the name.
    calls = re.findall(r"SYSCALL\[\d+,\d+\]\(\s*\d+\) (\w+)", trace)
    clock_reads = calls.count("sys_clock_gettime")
    return Counts(sum(map(int, threads)), len(calls) - clock_reads, clock_reads)


def cost_of_work(busy: Sequence[Period], idle: Sequence[Period]) -> Counts:
    """Returns what the work of one busy period costs, without all that depends on the time instead.

    Callgrind makes the work fifty times as long, so timers weigh fifty times as much. Frequent ones, such as
    heartbeats, are subtracted at their idle rate. Rare ones only add to some periods, so the lowest decile
    counts. That leaves out the TLS handshakes of three servers, which cost as much as a thousand puts every 5 s.
    A higher percentile would not: on a slow machine, rare timers fall into three periods of four. The minimum
    would depend on a single period, which may have had unusually large batches.
    """

    def cost(field: int) -> float:
        rate = percentile((period.counts[field] / period.seconds for period in idle), 0.1)
        return percentile((period.counts[field] - rate * period.seconds for period in busy), 0.1)

    return Counts(*map(cost, range(len(Counts._fields))))


class Callgrind:
    """Counts for the processes of a fleet that were started through `launcher`."""

    def __init__(self, fleet: Fleet) -> None:
        need("valgrind", "valgrind")
        self.dir = fleet.dir
        # For each process, its instructions and the length of its trace.
        self.last_read: dict[int, tuple[float, int]] = {}
        self.launcher = [
            "env",
            # Valgrind would count one instruction for each byte of a large copy.
            f"GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold={2**30}:glibc.cpu.x86_rep_stosb_threshold={2**30}",
            "valgrind",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--trace-syscalls=yes",
            f"--vgdb-prefix={self.dir}/vgdb",
            f"--log-file={self.dir}/trace.%p",
            f"--callgrind-out-file={self.dir}/profile.%p",
        ]

    def send(self, server: Server, *command: str) -> str:
        arguments = ["vgdb", f"--vgdb-prefix={self.dir}/vgdb", f"--pid={server.pid}", "--max-invoke-ms=1", *command]
        return subprocess.run(arguments, check=True, capture_output=True, text=True, timeout=60).stdout

    def instrument(self, server: Server) -> None:
        """Slows the process down, so it comes after the set-up. It must come before the warm-up."""
        self.send(server, "instrumentation", "on")

    def read(self, server: Server) -> Counts:
        """Returns what a process has done since the last call."""
        status = self.send(server, "status", "internal")
        instructions, offset = self.last_read.get(server.pid, (0, 0))
        with open(f"{self.dir}/trace.{server.pid}", "rb") as trace:
            trace.seek(offset)
            counts = parse_counts(status, trace.read().decode(errors="replace"))
            self.last_read[server.pid] = counts.instructions, trace.tell()
        return counts._replace(instructions=counts.instructions - instructions)

    def count(self, servers: Sequence[Server], work: Callable[[], object], periods: int) -> list[Period]:
        """Calls `work` once for each period, and returns the sum of what these processes do meanwhile."""

        def read_all() -> Counts:
            return Counts(*map(sum, zip(*map(self.read, servers), strict=True)))

        results = []
        with take_turns():
            read_all()
            start = time.monotonic()
            for _ in range(periods):
                work()
                counts, end = read_all(), time.monotonic()
                results.append(Period(end - start, counts))
                start = end
        return results

    @contextlib.contextmanager
    def profile(self, servers: Sequence[Server], directory: Path) -> Iterator[None]:
        """Writes a profile of the block for each process."""
        for server in servers:
            self.send(server, "zero")
        yield
        directory.mkdir(parents=True, exist_ok=True)
        for server in servers:
            self.send(server, "dump")
            [profile] = Path(self.dir).glob(f"profile.{server.pid}.*")
            shutil.move(profile, directory / server.name)


def schedule(pids: Sequence[int], cores: set[int], policy: int) -> None:
    for pid in pids:
        for thread in map(int, os.listdir(f"/proc/{pid}/task")):
            # A thread may end meanwhile.
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(thread, cores)
                os.sched_setscheduler(thread, policy, os.sched_param(os.sched_get_priority_min(policy)))


@contextlib.contextmanager
def take_turns() -> Iterator[None]:
    """Runs this process and all its children on one core, where each thread continues until it blocks.

    The cost of a request depends on how many arrive together, which is normally a race between client and
    server. Here the client sends all that it may before the server runs, whatever their speeds are.
    """
    cores = os.sched_getaffinity(0)
    try:
        schedule(process_tree(os.getpid()), {min(cores)}, os.SCHED_FIFO)
    except PermissionError as error:
        raise Failure("counting needs real-time scheduling: run it as root, or with `ulimit -r 1`") from error
    try:
        yield
    finally:
        schedule(process_tree(os.getpid()), cores, os.SCHED_OTHER)
