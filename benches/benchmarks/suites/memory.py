"""The memory of agents at rest.

idle       an empty server beside etcd and Consul, and the size of each binary
services   a server and an edge with SIZE services of one instance
"""

import os
import time

from harness.client import Client
from harness.wait import wait_until

from benchmarks.figures import ANONYMOUS, RESIDENT, Figures, Metric
from benchmarks.rounds import REMORA
from benchmarks.workloads import Run, Suite, Workload

SETTLE_SECONDS = 2


def measure_idle(run: Run) -> Figures:
    if run.contender.program == REMORA:
        # Not `start`, whose request for /status would map code that an idle server does not run.
        server = run.fleet.agent(0, True, dns=True)
        server.wait_ready()
    else:
        [server] = run.start(1)
    time.sleep(SETTLE_SECONDS)
    memory = server.memory()
    return {
        RESIDENT: memory.resident,
        ANONYMOUS: memory.anonymous,
        Metric("binary, bytes"): os.path.getsize(server.arguments[0]),
    }


def measure_services(run: Run) -> Figures:
    [server] = run.start(1, dns=True)
    edge = run.fleet.agent(1, False, [0], dns=True)
    edge.wait_ready()
    client = Client(server)
    for number in range(run.size):
        service = {"Service": f"service-{number}", "Port": 1000 + number % 60_000, "Tags": ["v1"]}
        body = {"Node": f"n{number % 100}", "Address": f"10.0.0.{number % 100}", "Service": service}
        client.call("PUT", "/v1/catalog/register", body)
    client = Client(edge)
    wait_until(
        "the edge has all services",
        lambda: client.fetch("GET", "/v1/catalog/services?stale").count(b'"service-') == run.size,
    )
    time.sleep(SETTLE_SECONDS)
    figures = {}
    for role, agent in (("server", server), ("edge", edge)):
        memory = agent.memory()
        figures[Metric(f"{role}, resident, MB", 1)] = memory.resident
        figures[Metric(f"{role}, anonymous, MB", 1)] = memory.anonymous
    return figures


SUITE: Suite = {
    "idle": Workload(measure_idle, ("etcd", "consul")),
    "services": Workload(measure_services, sizes=(1000,)),
}
