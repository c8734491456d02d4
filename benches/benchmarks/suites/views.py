"""The cost of edges with policies. Each may read three services and the keys of its app.

memory   an edge with three upstreams and a template, beside SIZE nodes with 20 instances and 2 KB of keys each
cost     a server's CPU time for each change that concerns none of its SIZE edges
wipe     from a change of the policy until a value has left the memory of an edge, SIZE times
spread   from a registration until a blocking query has it, at each of SIZE edge processes
many     SIZE edges in one process, with a relay for each thousand, on three servers
joins    the servers' CPU time per join at SIZE such edges, beside a cluster with a tenth of them and as many relays
"""

import contextlib
import dataclasses
import json
import math
import os
import re
import resource
import selectors
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness.client import Client, batches, in_parallel
from harness.fleet import Fleet
from harness.server import Server, total_cpu
from harness.usage import process_cpu, process_memory, thread_cpu
from harness.wait import require, wait_until

from benchmarks import load
from benchmarks.figures import (
    ANONYMOUS,
    P50,
    P99,
    RESIDENT,
    Figures,
    Metric,
    percentile,
)
from benchmarks.workloads import Run, Suite, Workload

PAGE = resource.getpagesize()
FOLLOWED = ["service-0", "service-1", "service-2"]
RULES = "\n".join(
    [*(f'service "{name}" {{ policy = "read" }}' for name in FOLLOWED), 'key_prefix "app/" { policy = "read" }']
)
CHANGES_PER_SECOND = 200
QUIET_SECONDS = 10
EDGES_PER_RELAY = 1000
JOIN_TURNS = 5
# Servers finish some of the work of a join later.
SETTLE_SECONDS = 1


class Cluster:
    """Servers with ACLs. The edges of the fleet join with the policy."""

    def __init__(self, run: Run, servers: int) -> None:
        self.fleet = run.fleet
        self.servers = run.start(servers)
        self.node_address = f"127.{run.fleet.network}.201.1"
        self.token = ""
        self.command("acl", "enable")
        self.token = self.call("PUT", "/v1/acl/bootstrap")["SecretID"]
        self.policy = self.call("PUT", "/v1/acl/policy", {"Name": "app", "Rules": RULES})["ID"]
        self.fleet.tokens[1] = self.command("join-token", "--policy", "app")

    def command(self, *arguments: str) -> str:
        command = [self.fleet.remora, *arguments, "--http-addr", self.servers[0].address]
        environment = {**os.environ, "REMORA_TOKEN": self.token} if self.token else None
        result = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
        require(result.returncode == 0, f"remora {' '.join(arguments)}: {result.stderr}")
        return result.stdout.strip()

    def call(self, method: str, path: str, body: object = None) -> Any:
        client = Client(self.servers[0], self.token)
        try:
            return client.call(method, path, body)
        finally:
            client.close()

    def register(self, service: str, port: int) -> None:
        instance = {"Service": service, "Port": port}
        self.call("PUT", "/v1/catalog/register", {"Node": "host", "Address": self.node_address, "Service": instance})

    def set_rules(self, rules: str) -> None:
        self.call("PUT", f"/v1/acl/policy/{self.policy}", {"Name": "app", "Rules": rules})

    def start_edges(self, count: int, extra: str = "") -> list[Server]:
        first = len(self.servers)
        edges = []
        for numbers in batches(range(first, first + count), 20):
            started = [self.fleet.agent(number, False, range(first), extra) for number in numbers]
            for edge in started:
                edge.wait_ready(120)
            edges += started
        return edges

    def fill_node(self, client: Client, number: int) -> None:
        node = f"node-{number}"
        operations: list[object] = [{"Node": {"Verb": "set", "Node": {"Node": node, "Address": self.node_address}}}]
        for place in range(20):
            name = f"service-{(number + 50 * place) % 1000}"
            instance = {"ID": name, "Service": name, "Port": 1000 + place, "Tags": ["v1"]}
            check = {"Node": node, "CheckID": name, "Name": "http", "ServiceID": name, "Status": "passing"}
            operations.append({"Service": {"Verb": "set", "Node": node, "Service": instance}})
            operations.append({"Check": {"Verb": "set", "Check": check}})
        client.fetch("PUT", "/v1/txn", operations)
        client.fetch("PUT", f"/v1/kv/{'app' if number < 10 else 'other'}/{number}", "x" * 2000)


def measure_memory(run: Run) -> Figures:
    cluster = Cluster(run, 1)
    in_parallel(cluster.servers[0], run.size, cluster.fill_node, cluster.token)
    upstreams = [{"service": name, "listen": f"{run.fleet.ip(1)}:{9000 + n}"} for n, name in enumerate(FOLLOWED)]
    output = Path(run.fleet.dir, "out")
    template = {"contents": "{{ key('app/0') }} {{ service('service-0') | length }}", "destination": str(output)}
    start = time.monotonic()
    [edge] = cluster.start_edges(1, f"upstreams: {json.dumps(upstreams)}\ntemplates: [{json.dumps(template)}]")
    seconds = time.monotonic() - start
    require(output.read_text().endswith(f" {len(range(0, run.size, 50))}"), "the edge lacks instances of its service")
    time.sleep(5)
    memory = edge.memory()
    return {
        Metric("from the start to ready, ms"): seconds * 1000,
        ANONYMOUS: memory.anonymous,
        RESIDENT: memory.resident,
    }


def measure_cost(run: Run) -> Figures:
    cluster = Cluster(run, 1)
    [server] = cluster.servers
    cluster.start_edges(run.size)
    changes = run.options.seconds * CHANGES_PER_SECOND

    def repeat(change: Callable[[int], object]) -> tuple[float, float]:
        """Returns the server's CPU time and the elapsed time."""
        before = server.cpu()
        start = time.monotonic()
        for number in range(1, changes + 1):
            change(number)
            time.sleep(max(0, start + number / CHANGES_PER_SECOND - time.monotonic()))
        return server.cpu() - before, time.monotonic() - start

    idle_cpu, idle_seconds = repeat(lambda _: None)
    idle = idle_cpu / idle_seconds

    def cost(change: Callable[[int], object]) -> float:
        cpu, seconds = repeat(change)
        return (cpu - idle * seconds) / changes * 1e6

    return {
        Metric("CPU without changes, % of a core", 1): 100 * idle,
        Metric("CPU time per key, us"): cost(lambda number: cluster.call("PUT", "/v1/kv/other", number)),
        Metric("CPU time per instance, us"): cost(lambda number: cluster.register("other", number % 65535 + 1)),
    }


def memory_has(pid: int, text: bytes) -> bool:
    """Returns whether the resident private memory of a process contains a text."""
    maps = Path(f"/proc/{pid}/maps").read_text().splitlines()
    areas = [[int(end, 16) for end in line.split()[0].split("-")] for line in maps if " rw-p " in line]
    with open(f"/proc/{pid}/pagemap", "rb") as pages, open(f"/proc/{pid}/mem", "rb") as content:
        for begin, end in areas:
            entries = os.pread(pages.fileno(), (end - begin) // PAGE * 8, begin // PAGE * 8)
            # The two highest bits of an entry: the page is present, or swapped.
            for span in re.finditer(rb"[\x40-\xff]+", entries[7::8]):
                if text in os.pread(content.fileno(), len(span[0]) * PAGE, begin + span.start() * PAGE):
                    return True
    return False


def measure_wipe(run: Run) -> Figures:
    cluster = Cluster(run, 3)
    cluster.call("PUT", "/v1/kv/app/0", "first")
    template = {"contents": "{{ key('app/0') }}", "destination": f"{run.fleet.dir}/out"}
    [edge] = cluster.start_edges(1, f"templates: [{json.dumps(template)}]")

    def withdraw() -> float:
        value = os.urandom(8).hex()
        cluster.call("PUT", "/v1/kv/app/0", value)
        cluster.set_rules(RULES)
        wait_until("the edge has the value", lambda: memory_has(edge.pid, value.encode()))
        start = time.monotonic()
        cluster.set_rules("")
        wait_until("the value is gone", lambda: not memory_has(edge.pid, value.encode()))
        return (time.monotonic() - start) * 1000

    times = [withdraw() for _ in range(run.size)]
    return {P50: statistics.median(times), Metric("slowest, ms", 2): max(times)}


def measure_spread(run: Run) -> Figures:
    cluster = Cluster(run, 3)
    cluster.register(FOLLOWED[0], 1)
    clients = [Client(edge, cluster.token) for edge in cluster.start_edges(run.size)]
    path = f"/v1/catalog/service/{FOLLOWED[0]}"
    times = []
    for port in range(2, 22):
        index = cluster.call("GET", path)[0]["ModifyIndex"]
        with selectors.DefaultSelector() as waiting:
            for client in clients:
                client.send("GET", f"{path}?stale&index={index}")
                waiting.register(client.connection.sock, selectors.EVENT_READ)
            time.sleep(1)
            start = time.monotonic()
            cluster.register(FOLLOWED[0], port)
            while waiting.get_map():
                answered = waiting.select(30)
                require(answered, "an edge has not got the change")
                times += [(time.monotonic() - start) * 1000] * len(answered)
                for key, _ in answered:
                    waiting.unregister(key.fileobj)
        require(
            all(json.loads(each.receive())[0]["ServicePort"] == port for each in clients), "an edge has an old port"
        )
    return {P50: percentile(times, 0.5), P99: percentile(times, 0.99)}


class Edges:
    """A cluster with the edges and relays of benches/edges.rs."""

    def __init__(self, cluster: Cluster, program: load.Generator) -> None:
        self.cluster = cluster
        self.program = program
        self.count = 0
        program.read("joined")

    def join(self, count: int, suspended: bool = False) -> None:
        self.program.write(f"suspended {count}" if suspended else str(count))
        self.program.read("joined")
        self.count += count

    def alive(self) -> int:
        return sum(check["Node"].startswith("edge-") for check in self.cluster.call("GET", "/v1/health/state/passing"))

    def cpu(self) -> float:
        return total_cpu(self.cluster.servers)


@contextlib.contextmanager
def start_relays(run: Run) -> Iterator[Edges]:
    cluster = Cluster(run, 3)
    cluster.register(FOLLOWED[0], 1)
    token = cluster.command("join-token", "--role", "relay", "--policy", "app", "--uses", "1000000")
    relays = math.ceil(run.size / EDGES_PER_RELAY)
    with load.generator("edges", f"{cluster.servers[0].ip}:8300", relays, FOLLOWED[0], join_token=token) as program:
        yield Edges(cluster, program)


def measure_joins(run: Run) -> Figures:
    """The clusters take turns, so both meet the same load on the machine, and each rests while the other is joined.

    The edges that join before the turns are suspended: the servers keep their members, nodes and deadlines, but
    they need no CPU time. Otherwise their heartbeats alone would take most of two cores.
    """
    with (
        Fleet((run.fleet.network + 1) % 256, run.fleet.remora) as other,
        start_relays(dataclasses.replace(run, fleet=other)) as small,
        start_relays(run) as large,
    ):
        per_turn = math.ceil(run.size / 80)
        joins = JOIN_TURNS * per_turn
        large.join(max(run.size - joins // 2, 0), suspended=True)
        small.join(max(run.size // 10 - joins // 2, 0), suspended=True)
        time.sleep(SETTLE_SECONDS)
        pair = (small, large)
        seconds = dict.fromkeys(pair, 0.0)
        cpu = {(edges, joined): 0.0 for edges in pair for joined in pair}
        for joined in pair * JOIN_TURNS:
            start, before = time.monotonic(), {edges: edges.cpu() for edges in pair}
            joined.join(per_turn)
            time.sleep(SETTLE_SECONDS)
            seconds[joined] += time.monotonic() - start
            for edges in pair:
                cpu[edges, joined] += edges.cpu() - before[edges]
        other.check_alive()
        failed = sum(edges.count - edges.alive() for edges in pair)

    def cost(edges: Edges, peer: Edges) -> float:
        at_rest = cpu[edges, peer] / seconds[peer]
        return (cpu[edges, edges] - at_rest * seconds[edges]) / joins * 1000

    few, many = cost(small, large), cost(large, small)
    return {
        Metric("servers' CPU time per join at a tenth of the edges, ms", 2): few,
        Metric("servers' CPU time per join at all edges, ms", 2): many,
        Metric("ratio", 2): many / few,
        Metric("nodes that are not alive at the end"): failed,
    }


def measure_many(run: Run) -> Figures:
    with start_relays(run) as edges:
        cluster, program = edges.cluster, edges.program
        start, cpu_before = time.monotonic(), edges.cpu()
        edges.join(run.size)
        cpu_joined = edges.cpu()
        generator_cpu = process_cpu(program.process.pid)
        program.write("follow")
        program.read("current")
        joined = time.monotonic()
        relays_before = thread_cpu(program.process.pid, "relay")
        time.sleep(QUIET_SECONDS)
        relays = thread_cpu(program.process.pid, "relay")
        relays_cpu = sum(cpu - relays_before.get(thread, 0) for thread, cpu in relays.items())
        edges_cpu = process_cpu(program.process.pid) - generator_cpu - relays_cpu
        cpu_per_edge = (edges.cpu() - cpu_joined) / QUIET_SECONDS / run.size
        quiet = time.monotonic()
        before = {server: server.cpu() for server in cluster.servers}
        times = []
        for port in range(2, 12):
            time.sleep(3)
            changed = time.monotonic()
            cluster.register(FOLLOWED[0], port)
            program.read("current")
            times.append((time.monotonic() - changed) * 1000)
        busiest = max(server.cpu() - cpu for server, cpu in before.items()) / (time.monotonic() - quiet)
        resident = max(server.memory().resident for server in cluster.servers)
        alive = edges.alive()
        generator_memory = process_memory(program.process.pid).resident
    return {
        Metric("time until all have joined, s"): joined - start,
        Metric("CPU time until then, servers, s", 1): cpu_joined - cpu_before,
        Metric("CPU time until then, edges and relays, s", 1): generator_cpu,
        Metric("servers' CPU time per edge at rest, us/s", 1): cpu_per_edge * 1e6,
        Metric("relays' CPU time per edge at rest, us/s", 1): relays_cpu / QUIET_SECONDS / run.size * 1e6,
        Metric("an edge's CPU time at rest, us/s", 1): edges_cpu / QUIET_SECONDS / run.size * 1e6,
        Metric("edges alive", higher_is_better=True): alive,
        Metric("from a registration to all edges, ms"): statistics.median(times),
        Metric("the busiest server, % of a core"): 100 * busiest,
        Metric("the largest server, resident, MB"): resident,
        Metric("edges and relays, resident, MB"): generator_memory,
    }


SUITE: Suite = {
    "memory": Workload(measure_memory, sizes=(5000,)),
    "cost": Workload(measure_cost, sizes=(0, 200)),
    "wipe": Workload(measure_wipe, sizes=(10,)),
    "spread": Workload(measure_spread, sizes=(1000,)),
    "many": Workload(measure_many, sizes=(10_000,), benches=("edges",)),
    "joins": Workload(measure_joins, sizes=(10_000,), default=False, benches=("edges",)),
}
