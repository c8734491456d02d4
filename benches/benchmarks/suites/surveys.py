"""What an open page of the web UI costs the server that serves it, beside SIZE edges with policies.

Each edge has a service, a template, and three upstreams with calls. The cluster has three servers. The page's cost is
the difference between the server's CPU use with and without the page's requests.

traffic        the map of all calls, with a process for each edge
rollout        the files of all agents, and the time that `remora files --wait` takes after a write
many-traffic   the map, with all edges in one process. They connect to the servers, and report generated figures
many-files     the files of such edges
"""

import contextlib
import json
import socket
import threading
import time
from collections.abc import Callable
from functools import partial

from harness.client import Client, batches, in_parallel
from harness.server import Server
from harness.wait import require

from benchmarks import load
from benchmarks.figures import Figures, Metric
from benchmarks.suites.views import FOLLOWED, RULES, SETTLE_SECONDS, Cluster, Edges
from benchmarks.workloads import Run, Suite, Workload

SERVICES = 200
#: An edge has only the services that its policy lets it register.
APP_RULES = RULES + '\nservice_prefix "app-" { policy = "write" }'
#: A multiple of the intervals at which the page repeats its requests.
SECONDS = 20
#: What every page requests besides its own data, with the seconds between two requests.
FRAME = {"/status/problems": 2, "/status/caller": 5}


def start_edges(run: Run) -> tuple[Cluster, list[Server]]:
    cluster = Cluster(run, 3)
    cluster.set_rules(APP_RULES)
    cluster.call("PUT", "/v1/kv/app/0", "first")
    for name in FOLLOWED:
        instance = {"Service": name, "Address": cluster.servers[0].ip, "Port": 8500}
        cluster.call("PUT", "/v1/catalog/register", {"Node": "host", "Address": cluster.node_address, "Service": instance})
    edges = []
    for numbers in batches(range(3, 3 + run.size), 20):
        started = [run.fleet.agent(number, False, range(3), configure_edge(run, number)) for number in numbers]
        edges += [edge.wait_ready(120) for edge in started]
    return cluster, edges


def configure_edge(run: Run, number: int) -> str:
    ip = run.fleet.ip(number)
    config = {
        "services": [{"name": f"app-{number % SERVICES}", "port": 1}],
        "upstreams": [{"service": name, "listen": f"{ip}:{9000 + at}"} for at, name in enumerate(FOLLOWED)],
        "templates": [{"contents": "{{ key('app/0') }}", "destination": f"{run.fleet.dir}/out-{number}/app.conf"}],
    }
    return "\n".join(f"{key}: {json.dumps(value)}" for key, value in config.items())


def call_upstreams(edges: list[Server]) -> None:
    """Gives each upstream figures to report. They last for at least half a minute."""
    for edge in edges:
        for at in range(len(FOLLOWED)):
            with socket.create_connection((edge.ip, 9000 + at)) as connection:
                connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
                require(connection.recv(1), "an upstream has not responded")


def poll(cluster: Cluster, path: str, pause: Callable[[bytes], float], stop: threading.Event) -> None:
    with contextlib.closing(Client(cluster.servers[1], cluster.token)) as client:
        due = time.monotonic()
        while not stop.wait(due - time.monotonic()):
            begun = time.monotonic()
            client.send("GET", path)
            due = begun + pause(client.receive())


def follow_status(cluster: Cluster, stop: threading.Event) -> None:
    with contextlib.closing(Client(cluster.servers[1], cluster.token)) as client:
        client.send("GET", "/status/stream")
        response = client.connection.getresponse()
        while not stop.is_set():
            require(response.readline(), "the stream of the status has ended")


def measure_cpu(server: Server) -> float:
    cpu, start = server.cpu(), time.monotonic()
    time.sleep(SECONDS)
    return 100 * (server.cpu() - cpu) / (time.monotonic() - start)


def measure_page(cluster: Cluster, edges: list[Server], route: str) -> Figures:
    """`edges` are those whose upstreams need calls."""
    server = cluster.servers[1]
    reported = []

    def read_pause(body: bytes) -> float:
        agents = json.loads(body)["agents"]
        reported.append(agents["reported"])
        # The browser draws once a second, and only then sees that a request is due.
        return float(agents["refresh_ms"]) / 1000 + 0.1

    closed = measure_cpu(server)
    call_upstreams(edges)
    with contextlib.ExitStack() as page:
        page.enter_context(load.background(partial(follow_status, cluster)))
        for path, seconds in FRAME.items():
            page.enter_context(load.background(partial(poll, cluster, path, partial(constant, seconds))))
        page.enter_context(load.background(partial(poll, cluster, f"/status/cluster/{route}?stale", read_pause)))
        opened = measure_cpu(server)
    return {
        Metric("CPU without the page, % of a core", 1): closed,
        Metric("the page, % of a core", 1): opened - closed,
        Metric("agents that have answered", higher_is_better=True): min(reported),
    }


def constant(seconds: float, _body: bytes) -> float:
    return seconds


def measure_traffic(run: Run) -> Figures:
    return measure_page(*start_edges(run), "traffic")


def measure_rollout(run: Run) -> Figures:
    cluster, edges = start_edges(run)
    figures = measure_page(cluster, edges, "files")
    cluster.call("PUT", "/v1/kv/app/0", "second")
    start = time.monotonic()
    cluster.command("files", "--wait")
    return {**figures, Metric("`remora files --wait` after a write, s", 1): time.monotonic() - start}


def measure_many(route: str, run: Run) -> Figures:
    cluster = Cluster(run, 3)
    cluster.set_rules(APP_RULES)
    token = cluster.command("join-token", "--policy", "app", "--uses", str(run.size))
    with load.generator("edges", f"{cluster.servers[0].ip}:8300", 0, FOLLOWED[0], join_token=token) as program:
        Edges(cluster, program).join(run.size)
        in_parallel(cluster.servers[0], run.size, register_app, cluster.token)
        time.sleep(SETTLE_SECONDS)
        return measure_page(cluster, [], route)


def register_app(client: Client, number: int) -> None:
    service = {"Service": f"app-{number % SERVICES}", "Port": 1}
    client.fetch("PUT", "/v1/txn", [{"Service": {"Verb": "set", "Node": f"edge-{number + 1}", "Service": service}}])


# Two cores carry about 350 edge processes. A larger machine can run `surveys:traffic-1000`.
SUITE: Suite = {
    "traffic": Workload(measure_traffic, sizes=(200,)),
    "rollout": Workload(measure_rollout, sizes=(200,)),
    "many-traffic": Workload(partial(measure_many, "traffic"), sizes=(1000,), benches=("edges",)),
    "many-files": Workload(partial(measure_many, "files"), sizes=(1000,), benches=("edges",)),
}
