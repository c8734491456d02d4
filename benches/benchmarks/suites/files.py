"""The time from a request until the rendered file has been renamed into place, on one server.

key       SIZE changes of a key. The peer `disk` only syncs a log and a file, and renames the file.
          If CONSUL_TEMPLATE specifies that program, it is a peer too, and reads from Remora
service   SIZE changes of a service
many      SIZE templates, each of which reads its own service and one shared key
"""

import ctypes
import json
import os
import select
import statistics
import struct
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Self

from harness.client import Client
from harness.server import Server
from harness.wait import require, wait_until

from benchmarks.figures import P50, P99, RESIDENT, Figures, Metric, percentile
from benchmarks.workloads import Run, Suite, Workload

IN_MOVED_TO = 0x80
# Longer than the debounce time, so that every change is written on its own.
PAUSE_SECONDS = 0.15
TIMEOUT_SECONDS = 60
CONSUL_TEMPLATE = os.environ.get("CONSUL_TEMPLATE", "")
REGISTER = "/v1/agent/service/register"


class Renames:
    """Watches a directory with inotify, for files that are renamed into it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        libc = ctypes.CDLL(None, use_errno=True)
        self.fd: int = libc.inotify_init()
        if self.fd < 0 or libc.inotify_add_watch(self.fd, bytes(directory), IN_MOVED_TO) < 0:
            raise OSError(ctypes.get_errno(), "inotify")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.fd)

    def wait(self, names: Iterable[str]) -> None:
        missing = set(names)
        while missing:
            require(select.select([self.fd], [], [], TIMEOUT_SECONDS)[0], f"{len(missing)} files have not changed")
            events = os.read(self.fd, 65536)
            while events:
                (length,) = struct.unpack_from("I", events, 12)
                missing.discard(events[16 : 16 + length].rstrip(b"\0").decode())
                events = events[16 + length :]

    def time_change(self, client: Client, path: str, body: object, names: Sequence[str], expected: str) -> float:
        """Returns the milliseconds from a request until these files have changed."""
        time.sleep(PAUSE_SECONDS)
        start = time.monotonic()
        client.send("PUT", path, body)
        self.wait(names)
        elapsed = time.monotonic() - start
        client.receive()
        require(all(expected in (self.directory / name).read_text().split() for name in names), "a file is outdated")
        return elapsed * 1000


def summarize(times: Sequence[float]) -> Figures:
    return {P50: percentile(times, 0.5), P99: percentile(times, 0.99)}


def make_directory(run: Run) -> Path:
    directory = Path(run.fleet.dir, "files")
    directory.mkdir()
    return directory


def start_agent(run: Run, directory: Path, templates: dict[str, str], services: Sequence[object] = ()) -> Server:
    entries = [{"destination": str(directory / name), "contents": text} for name, text in templates.items()]
    [agent] = run.fleet.cluster(1, f"services: {json.dumps(services)}\ntemplates: {json.dumps(entries)}", dns=True)
    wait_until("the files", lambda: all((directory / name).exists() for name in templates))
    return agent


def time_disk(directory: Path, count: int) -> list[float]:
    times = []
    with open(directory / "log", "wb", buffering=0) as log:
        log.write(bytes(1 << 20))
        os.fsync(log)
        for number in range(count):
            # An idle disk responds more slowly, and the disk is idle before the agent's changes too.
            time.sleep(PAUSE_SECONDS)
            start = time.monotonic()
            os.pwrite(log.fileno(), b"x" * 100, number * 100 % (1 << 20))
            os.fdatasync(log)
            with open(directory / "staged", "wb", buffering=0) as staged:
                staged.write(b"x" * 10)
                os.fsync(staged)
            os.rename(directory / "staged", directory / "out")
            times.append((time.monotonic() - start) * 1000)
            parent = os.open(directory, os.O_RDONLY)
            os.fsync(parent)
            os.close(parent)
    return times


def time_changes(run: Run, agent: Server, directory: Path, path: str, body: Callable[[int], object]) -> Figures:
    client = Client(agent)
    with Renames(directory) as renames:
        return summarize([renames.time_change(client, path, body(n), ["out"], str(n)) for n in range(1, run.size + 1)])


def measure_key(run: Run) -> Figures:
    directory = make_directory(run)
    if run.contender.program == "disk":
        return summarize(time_disk(directory, run.size))
    if run.contender.program == "consul-template":
        agent = start_agent(run, directory, {})
        template = run.fleet.write("key.tpl", '{{ keyOrDefault "bench/key" "" }}')
        command = [CONSUL_TEMPLATE, "-consul-addr", agent.address, "-template", f"{template}:{directory}/out"]
        renderer = run.fleet.spawn("consul-template", command, agent.ip)
        wait_until("the file", (directory / "out").exists)
    else:
        agent = renderer = start_agent(run, directory, {"out": "{{ key_or('bench/key', '') }}"})
    return {**time_changes(run, agent, directory, "/v1/kv/bench/key", str), RESIDENT: renderer.memory().resident}


def list_ports(service: str) -> str:
    return f"{{% for i in service('{service}') %}}{{{{ i.port }}}}{{% endfor %}}"


def measure_service(run: Run) -> Figures:
    directory = make_directory(run)
    agent = start_agent(run, directory, {"out": list_ports("bench")})
    return time_changes(run, agent, directory, REGISTER, lambda port: {"Name": "bench", "Port": port})


def measure_many(run: Run) -> Figures:
    directory = make_directory(run)
    names = [f"s{number}" for number in range(run.size)]
    templates = {name: "{{ key_or('bench/all', '') }} " + list_ports(name) for name in names}
    agent = start_agent(run, directory, templates, [{"name": name, "port": 80} for name in names])
    wait_until("the files have ports", lambda: all("80" in (directory / name).read_text() for name in names))
    client = Client(agent)
    one = []
    everything = []
    with Renames(directory) as renames:
        for port in range(1000, 1050):
            name = names[port * 7 % run.size]
            one.append(renames.time_change(client, REGISTER, {"Name": name, "Port": port}, [name], str(port)))
        for value in "abcde":
            time.sleep(2)
            everything.append(renames.time_change(client, "/v1/kv/bench/all", value, names, value))
    return {
        Metric("from a service to its file, p50, ms", 2): percentile(one, 0.5),
        Metric("from a service to its file, p99, ms", 2): percentile(one, 0.99),
        Metric("from the key to all files, ms"): statistics.median(everything),
        RESIDENT: agent.memory().resident,
    }


SUITE: Suite = {
    "key": Workload(measure_key, ("disk", "consul-template") if CONSUL_TEMPLATE else ("disk",), (200,)),
    "service": Workload(measure_service, sizes=(200,)),
    "many": Workload(measure_many, sizes=(1000,)),
}
