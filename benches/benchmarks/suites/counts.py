"""Instructions, system calls and bytes. Unlike times, they show a change of 2 %.

The agents have one worker, and run under Callgrind with 64 requests in flight, or 32 puts. All processes take
turns on one core, which fixes the batches, and needs root. target/profiles gets each agent's profile for
callgrind_annotate.

proxy-grpc, proxy-http   a call through an upstream, as in proxy:grpc and proxy:http-64
grpc-get, grpc-put       a linearizable get and a put, summed over --servers servers
dns, lookup              an A query and a request for /v1/health/service, among 1,000 services of 3 instances
pods                     the memory that each of SIZE pods takes in a sidecar without policies
edges                    the memory that each of SIZE connected edges takes in its server
"""

import signal
import socket
import statistics
import struct
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness.client import Client, batches
from harness.server import DNS_PORT, Server, request
from harness.tools import ROOT, need
from harness.wait import require, wait_until

from benchmarks import load, proxies
from benchmarks.callgrind import Callgrind, cost_of_work
from benchmarks.catalog import service_name
from benchmarks.figures import Figures, Metric
from benchmarks.suites import kv, lookup, proxy
from benchmarks.workloads import Run, Suite, Workload

IN_FLIGHT = 64
# Under Callgrind, three servers need nearly an election timeout for a larger batch.
PUTS_IN_FLIGHT = 32
WARM_UP_REQUESTS = 16 * IN_FLIGHT
ONE_WORKER = ["env", "TOKIO_WORKER_THREADS=1"]
# Freed memory returns to the system at once, so that only what is in use counts.
WITHOUT_FREE_MEMORY = [*ONE_WORKER, "MIMALLOC_PURGE_DELAY=0"]
# An agent frees its empty pages once per second.
SETTLE_SECONDS = 3
PODS_PER_SERVICE = 20
# Each edge gets them in its snapshot, and then as changes.
EDGE_KEYS = 300
# The agents that start at the same time.
STARTS = 10


class Schedule(NamedTuple):
    periods: int
    # In each period.
    requests: int


# Several periods, because a rare timer can double the count of one.
SINGLE_AGENT = Schedule(5, 100 * IN_FLIGHT)
# Many short periods, so that several fall between the servers' handshakes.
CLUSTER = Schedule(40, 5 * IN_FLIGHT)


def count(
    run: Run,
    case: str,
    callgrind: Callgrind,
    agents: Sequence[Server],
    send: Callable[[int], object],
    schedule: Schedule = SINGLE_AGENT,
) -> Figures:
    """Returns what each request costs all these agents. `send` gets the number of requests to make."""
    send(WARM_UP_REQUESTS)
    periods, requests = schedule
    with callgrind.profile(agents, Path(ROOT, "target/profiles", run.contender.name, case)):
        busy = callgrind.count(agents, partial(send, requests), periods)
    seconds = min(period.seconds for period in busy)
    idle = callgrind.count(agents, partial(time.sleep, seconds), periods)
    cost = cost_of_work(busy, idle)
    return {
        Metric("instructions"): cost.instructions / requests,
        Metric("system calls", 2): cost.system_calls / requests,
        Metric("clock reads", 1): cost.clock_reads / requests,
    }


def count_proxied(run: Run, listener: str, flags: Sequence[str], path: str, body_bytes: int) -> Figures:
    need("h2load", "nghttp2-client")
    callgrind = Callgrind(run.fleet)
    proxies.start_origins(run.fleet, run.options.origin if listener == "grpc" else None)
    agent = proxies.start_remora(run.fleet, callgrind.launcher).wait_ready()
    callgrind.instrument(agent)

    def send(requests: int) -> None:
        url = f"http://{agent.ip}:{proxies.PORTS[listener]}{path}"
        output = subprocess.check_output(["h2load", f"-n{requests}", *flags, url], text=True, timeout=600)
        require(f"status codes: {requests} 2xx" in output, f"{output}requests failed")
        proxy.require_bodies(output, requests * body_bytes)

    return count(run, f"proxy-{listener}", callgrind, [agent], send)


def count_proxied_grpc(run: Run) -> Figures:
    return count_proxied(run, "grpc", ["-c8", *proxy.grpc_flags(run)], proxy.GRPC_PATH, proxy.GRPC_RESPONSE_BYTES)


def count_proxied_http(run: Run) -> Figures:
    return count_proxied(run, "http", [f"-c{IN_FLIGHT}", "--h1"], "/", len(proxies.GREETING))


def accepts_write(server: Server) -> bool:
    return request(server.ip, "PUT", "/v1/kv/warm-up", "")[0] == 200


def count_keys(case: str, build: kv.Builder, in_flight: int, run: Run) -> Figures:
    callgrind = Callgrind(run.fleet)
    servers = run.fleet.cluster(run.options.servers, launcher=[*ONE_WORKER, *callgrind.launcher])
    value = "v" * run.options.value_bytes
    load.send_each(run.leader(servers), kv.grpc_put(value), kv.READ_KEYS)
    # Valgrind translates all code again. A server pauses for that, which may cause an election.
    for server in servers:
        callgrind.instrument(server)
        wait_until("it accepts a write", partial(accepts_write, server))
    leader = run.leader(servers)
    with load.connect(leader, build(value), in_flight, kv.READ_KEYS) as connections:

        def send(requests: int) -> None:
            # In rounds, each of which becomes one batch of Raft. If a connection sent its next request at once,
            # the batches would depend on timers.
            for _ in range(requests // in_flight):
                connections.run("requests", in_flight)
            # Not later, because a server that writes its profile may pause long enough for an election.
            require(run.is_leader(leader), "the leader has changed during the run")

        return count(run, case, callgrind, servers, send, CLUSTER)


def start_catalog(run: Run, callgrind: Callgrind) -> Server:
    [server] = run.fleet.cluster(1, dns=True, launcher=[*ONE_WORKER, *callgrind.launcher])
    lookup.CATALOG.register(server)
    callgrind.instrument(server)
    return server


def count_lookups(run: Run) -> Figures:
    callgrind = Callgrind(run.fleet)
    server = start_catalog(run, callgrind)
    with load.connect(server, lookup.HEALTH, IN_FLIGHT, lookup.CATALOG.services) as connections:
        return count(run, "lookup", callgrind, [server], partial(connections.run, "requests"))


def encode_query(number: int) -> bytes:
    labels = [service_name(number % lookup.CATALOG.services), "service", "consul", ""]
    name = b"".join(bytes([len(label)]) + label.encode() for label in labels)
    # A header with one question, which is of the type A and the class IN.
    return struct.pack("!6H", number % 2**16, 0, 1, 0, 0, 0) + name + struct.pack("!2H", 1, 1)


def count_queries(run: Run) -> Figures:
    callgrind = Callgrind(run.fleet)
    server = start_catalog(run, callgrind)

    # Not dnsperf, whose threads wait for each other by polling.
    def send(requests: int) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(30)
            client.connect((server.ip, DNS_PORT))
            for batch in batches(range(requests), IN_FLIGHT):
                for number in batch:
                    client.send(encode_query(number))
                for _ in batch:
                    answers = struct.unpack_from("!6H", client.recv(512))[3]
                    require(answers == lookup.CATALOG.per_service, f"a response has {answers} answers")

    return count(run, "dns", callgrind, [server], send)


def start_edges(run: Run, numbers: range) -> list[Server]:
    edges = []
    for batch in batches(numbers, STARTS):
        started = [run.fleet.agent(number, False, [0], launcher=WITHOUT_FREE_MEMORY) for number in batch]
        edges += [edge.wait_ready() for edge in started]
    return edges


def settled_memory(agents: Sequence[Server]) -> float:
    """Returns the median of their own memory, in KiB."""
    time.sleep(SETTLE_SECONDS)
    return statistics.median(agent.memory().anonymous for agent in agents) * 1024


def start_pod(run: Run, number: int) -> Server:
    """Starts a sidecar that registers one instance with an HTTP check. Its node outlasts the process."""
    service = service_name(number // PODS_PER_SERVICE)
    check = f'{{ http: "http://{run.fleet.ip(number)}:8500/livez", interval: 1s }}'
    config = f"services: [{{ name: {service}, port: 8080, checks: [{check}] }}]"
    name = f"{service}-5d8f7c9b64-{number:05}"
    return run.fleet.agent(number, False, [0], config, launcher=ONE_WORKER, name=name, presence_ttl="1h")


def measure_pods(run: Run) -> Figures:
    [server] = run.start(1)
    client = Client(server)

    def add_pods(numbers: range) -> None:
        for batch in batches(numbers, STARTS):
            for pod in [start_pod(run, number) for number in batch]:
                pod.wait_ready()
                wait_until("its checks pass", partial(is_passing, client, pod.name))
                # After a clean stop, the pod would leave the catalog.
                pod.end(signal.SIGKILL)

    def measure_sidecars(first: int) -> float:
        sidecars = start_edges(run, range(first, first + STARTS))
        memory = settled_memory(sidecars)
        for sidecar in sidecars:
            sidecar.end(signal.SIGTERM)
        return memory

    # The first pods also fill the pages that the allocator has begun, so they seem to cost nothing.
    first = 200
    add_pods(range(100, first))
    before = measure_sidecars(1)
    add_pods(range(first, first + run.size))
    return {Metric("sidecar's memory per pod, KiB", 2): (measure_sidecars(1 + STARTS) - before) / run.size}


def is_passing(client: Client, node: str) -> bool:
    return [check["Status"] for check in client.call("GET", f"/v1/health/node/{node}")] == ["passing"] * 2


def measure_edges(run: Run) -> Figures:
    [server] = run.fleet.cluster(1, launcher=WITHOUT_FREE_MEMORY)
    client = Client(server)

    def write_keys() -> None:
        for number in range(EDGE_KEYS):
            client.call("PUT", f"/v1/kv/{number}", "v" * run.options.value_bytes)

    def measure_with(numbers: range) -> float:
        start_edges(run, numbers)
        write_keys()
        return settled_memory([server])

    # A connection's buffers are resident only as far as they have been used.
    write_keys()
    first = 1 + STARTS
    before = measure_with(range(1, first))
    return {Metric("server's memory per edge, KiB"): (measure_with(range(first, first + run.size)) - before) / run.size}


# A thread that waits for a disk gives up its turn for an unpredictable time.
workload = partial(Workload, in_memory=True)
SUITE: Suite = {
    "proxy-grpc": workload(count_proxied_grpc),
    "proxy-http": workload(count_proxied_http),
    "grpc-get": workload(partial(count_keys, "grpc-get", kv.grpc_get, IN_FLIGHT), benches=("kv_load",)),
    "grpc-put": workload(partial(count_keys, "grpc-put", kv.grpc_put, PUTS_IN_FLIGHT), benches=("kv_load",)),
    "dns": workload(count_queries),
    "lookup": workload(count_lookups, benches=("kv_load",)),
    "pods": workload(measure_pods, sizes=(2000,)),
    "edges": workload(measure_edges, sizes=(100,)),
}
