"""What a suite declares, and what each of its runs is given."""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from harness.fleet import Fleet
from harness.server import Server, request
from harness.wait import Failure, wait_until

from benchmarks.figures import Figures
from benchmarks.rounds import REMORA, Contender


@dataclass(frozen=True)
class Options:
    seconds: int
    servers: int
    value_bytes: int
    write_rate: int
    # The build that serves gRPC behind every proxy. How it batches its responses changes a proxy's cost.
    origin: str


@dataclass(frozen=True)
class Run:
    """One contender in one round of one case. The fleet is empty at first."""

    contender: Contender
    size: int
    options: Options
    fleet: Fleet

    def start(self, count: int, dns: bool = False) -> list[Server]:
        """Starts a cluster of Remora, etcd or Consul."""
        if self.contender.program == REMORA:
            return self.fleet.cluster(count, dns=dns)
        return {"etcd": self.fleet.etcd, "consul": self.fleet.consul}[self.contender.program](count)

    def leader(self, servers: Sequence[Server]) -> Server:
        return wait_until("a leader", lambda: next(filter(self.is_leader, servers), None))

    def is_leader(self, server: Server) -> bool:
        if self.contender.program == "consul":
            return f'"{server.ip}:'.encode() in request(server.ip, "GET", "/v1/status/leader")[1]
        status = json.loads(request(server.ip, "POST", "/v3/maintenance/status", "{}", server.port)[1])
        return bool(status["leader"] == status["header"]["member_id"])


@dataclass(frozen=True)
class Workload:
    measure: Callable[[Run], Figures]
    peers: tuple[str, ...] = ()
    # The sizes that run if the case has none. Empty if the workload has no size.
    sizes: tuple[int, ...] = ()
    # Whether it runs if no case is named.
    default: bool = True
    # If above 1, Remora is compared with itself at this many times the data.
    scale: int = 1
    # The programs of benches/ that it runs. They are built before anything is measured.
    benches: tuple[str, ...] = ()
    # Whether the data directories are in memory instead of on a disk.
    in_memory: bool = False


Suite = Mapping[str, Workload]


class Case(NamedTuple):
    name: str
    workload: Workload
    size: int


def select_cases(suite: Suite, names: Sequence[str]) -> list[Case]:
    """Resolves names of the form WORKLOAD or WORKLOAD-SIZE. No name means the suite's defaults."""
    cases = []
    for name in names or [name for name, workload in suite.items() if workload.default]:
        if workload := suite.get(name):
            cases += [Case(f"{name}-{size}", workload, size) for size in workload.sizes] or [Case(name, workload, 0)]
        elif (parts := re.fullmatch(r"(.+)-(\d+)", name)) and (workload := suite.get(parts[1])) and workload.sizes:
            size = int(parts[2])
            if size == 0 and 0 not in workload.sizes:
                raise Failure(f"{name}: the size must be at least 1")
            cases.append(Case(name, workload, size))
        else:
            raise Failure(f"unknown case {name}; the suite has: {', '.join(suite)}")
    return list(dict.fromkeys(cases))
