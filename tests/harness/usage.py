"""Reads the CPU time and the memory of processes."""

import contextlib
import os
import time
from pathlib import Path
from typing import NamedTuple


class Memory(NamedTuple):
    """In megabytes of 2^20 bytes."""

    resident: float
    anonymous: float
    peak: float


def process_memory(pid: int) -> Memory:
    texts = [Path(f"/proc/{each}/status").read_text() for each in process_tree(pid)]
    fields = ("VmRSS:", "RssAnon:", "VmHWM:")
    return Memory(*(sum(int(text.split(field)[1].split()[0]) for text in texts) / 1024 for field in fields))


def process_tree(pid: int) -> list[int]:
    """Returns a process, and the workers that its main thread has forked, as nginx and NSD do."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except (FileNotFoundError, ProcessLookupError):
        return []
    return [pid, *(each for child in children for each in process_tree(int(child)))]


def process_cpu(pid: int) -> float:
    # The id that clock_getcpuclockid(3) returns. This clock counts nanoseconds, not ticks.
    return time.clock_gettime(~pid << 3 | 2)


def thread_cpu(pid: int, name: str) -> dict[str, float]:
    """Returns the CPU time of each thread with this name, by its id."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread may end meanwhile.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            _, has_name, rest = (task / "stat").read_text().partition(f" ({name}) ")
            if has_name:
                user, system = rest.split()[11:13]
                times[task.name] = (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    return times
