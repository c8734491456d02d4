"""Counts the instructions and system calls of running processes, with Valgrind's Callgrind."""

import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from harness.fleet import Fleet
from harness.server import Server
from harness.tools import need
from harness.usage import process_tree
from harness.wait import Failure


class Counts(NamedTuple):
    # In user space.
    instructions: int
    system_calls: int
    # Valgrind turns these into system calls. Without it, they do not enter the kernel.
    clock_reads: int


def parse_counts(profile: str, trace: str) -> Counts:
    """Reads a profile, and the output of --trace-syscalls for the same period."""
    total = re.search(r"^totals: (\d+)", profile, re.MULTILINE)
    if not total:
        raise Failure("Callgrind's profile is incomplete")
    # A call that blocks has a second entry for its result, with dots in place of the name.
    calls = re.findall(r"SYSCALL\[\d+,\d+\]\(\s*\d+\) (\w+)", trace)
    clock_reads = calls.count("sys_clock_gettime")
    return Counts(int(total[1]), len(calls) - clock_reads, clock_reads)


class Callgrind:
    """Counts for the processes of a fleet that were started through `launcher`."""

    def __init__(self, fleet: Fleet) -> None:
        need("valgrind", "valgrind")
        self.dir = fleet.dir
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

    def send(self, server: Server, *command: str) -> None:
        arguments = ["vgdb", f"--vgdb-prefix={self.dir}/vgdb", f"--pid={server.pid}", *command]
        subprocess.run(arguments, check=True, capture_output=True, timeout=60)

    def instrument(self, server: Server) -> None:
        """Slows the process down, so it comes after the set-up. It must come before the warm-up."""
        self.send(server, "instrumentation", "on")

    def count(self, servers: Sequence[Server], work: Callable[[], object], profiles: Path) -> Counts:
        """Returns the sum of what these processes do during `work`, and writes their profiles to a directory."""
        for server in servers:
            self.send(server, "zero")
        traces = {server: Path(self.dir, f"trace.{server.pid}") for server in servers}
        offsets = {server: trace.stat().st_size for server, trace in traces.items()}
        with take_turns():
            work()
        for server in servers:
            self.send(server, "dump")
        calls = {server: trace.read_bytes()[offsets[server] :] for server, trace in traces.items()}

        profiles.mkdir(parents=True, exist_ok=True)
        counts = []
        for server in servers:
            [profile] = Path(self.dir).glob(f"profile.{server.pid}.*")
            counts.append(parse_counts(profile.read_text(errors="replace"), calls[server].decode(errors="replace")))
            shutil.move(profile, profiles / server.name)
        return Counts(*map(sum, zip(*counts, strict=True)))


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
