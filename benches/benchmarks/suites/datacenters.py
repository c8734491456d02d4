"""Two datacenters of one server each. A relay gives their link round trips of 300 ms, without TLS.

failover  requests through an upstream that are lost when the only local instance is killed
change    the time from a remote write until local DNS has it, among SIZE linked services
cost      WAN bytes and the CPU time of both servers per changed instance, among SIZE linked instances
cut       the share of remote DNS lookups that are answered once the other side is gone, beside federated Consuls
rest      bytes and connections on the WAN with SIZE linked services, for a minute without changes
"""

import asyncio
import contextlib
import json
import signal
import socket
import statistics
import sys
import threading
import time
from collections.abc import Iterator

from harness.client import Client
from harness.server import Server, request
from harness.tools import peer
from harness.wait import require, wait_until

from benchmarks import load
from benchmarks.catalog import PORT, Catalog, service_name
from benchmarks.figures import Figures, Metric
from benchmarks.rounds import REMORA
from benchmarks.workloads import Run, Suite, Workload

ONE_WAY = 0.15
REMOTE, RELAY, NEAR_APP, FAR_APP, FAR_RELAY = range(10, 15)
APP_PORT = 8500
CHANGES = 10
COST_CHANGES = 30
LOOKUPS = 100
REST_SECONDS = 60


class Relay:
    """Delays the bytes of TCP connections in both directions, and counts them."""

    def __init__(self, ip: str, target: str) -> None:
        self.ip = ip
        self.target = target
        self.bytes = 0
        self.connections = 0

    async def pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                self.bytes += len(data)
                loop.call_later(ONE_WAY, writer.write, data)
        loop.call_later(ONE_WAY, writer.close)

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        with contextlib.suppress(OSError, asyncio.CancelledError):
            # The handshake of TCP.
            await asyncio.sleep(2 * ONE_WAY)
            far_reader, far_writer = await asyncio.open_connection(self.target, APP_PORT)
            await asyncio.gather(self.pipe(reader, far_writer), self.pipe(far_reader, writer))
        self.connections -= 1

    async def serve(self, stop: threading.Event) -> None:
        server = await asyncio.start_server(self.accept, self.ip, APP_PORT)
        await asyncio.to_thread(stop.wait)
        server.close()


@contextlib.contextmanager
def wan(ip: str, target: str) -> Iterator[Relay]:
    relay = Relay(ip, target)
    with load.background(lambda stop: asyncio.run(relay.serve(stop))):
        yield relay


@contextlib.contextmanager
def linked(run: Run, extra: str = "") -> Iterator[tuple[Server, Server, Relay]]:
    remote = run.fleet.agent(REMOTE, True, extra="datacenter: dc2")
    with wan(run.fleet.ip(RELAY), remote.ip) as relay:
        link = f'datacenters: {{ dc2: {{ http: "http://{relay.ip}:{APP_PORT}" }} }}'
        local = run.fleet.agent(0, True, extra=f"{link}\n{extra}", dns=True)
        wait_until("both servers", lambda: local.is_ready() and remote.is_ready())
        yield local, remote, relay


def federated_consuls(run: Run) -> tuple[Server, Server]:
    servers: list[Server] = []
    for number, name in enumerate(("dc1", "dc2")):
        ip = run.fleet.ip(number)
        config = {"datacenter": name, "bind_addr": ip, "client_addr": ip, "retry_interval_wan": "1s"}
        path = run.fleet.write(f"{name}.json", json.dumps({**config, "retry_join_wan": [it.ip for it in servers]}))
        servers.append(run.fleet.spawn(name, [peer("consul"), "agent", "-dev", "-config-file", path], ip))
    wait_until("the federation", lambda: request(servers[0].ip, "GET", "/v1/catalog/nodes?dc=dc2")[0] == 200)
    return servers[0], servers[1]


def resolves(server: Server, service: str, address: str) -> bool:
    """Returns whether DNS has the address for a service of dc2 within a second."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in (service, "service", "dc2", "consul", ""))
    with socket.socket(type=socket.SOCK_DGRAM) as dns, contextlib.suppress(TimeoutError):
        dns.settimeout(1)
        dns.sendto(b"\0\1\0\0\0\1\0\0\0\0\0\0" + name + b"\0\1\0\1", (server.ip, 8600))
        return socket.inet_aton(address) in dns.recv(4096)
    return False


def register(server: Server, address: str) -> None:
    body = {"Node": "vm", "Address": address, "Service": {"Service": "web", "Port": APP_PORT}}
    with contextlib.closing(Client(server)) as client:
        client.fetch("PUT", "/v1/catalog/register", body)


def fill(local: Server, remote: Server, services: int) -> Catalog:
    catalog = Catalog(services, 1, max(1, services // 10), detailed=True)
    catalog.register(remote)
    path = f"/v1/health/service/{service_name(services - 1)}?dc=dc2"
    wait_until("the linked catalog", lambda: b"passing" in request(local.ip, "GET", path)[1])
    return catalog


def failover(run: Run) -> Figures:
    near, far = (
        run.fleet.spawn(f"app-{number}", [sys.executable, "-m", "http.server", "-b", ip, str(APP_PORT)], ip)
        for number in (NEAR_APP, FAR_APP)
        for ip in [run.fleet.ip(number)]
    )
    listen = f"{run.fleet.ip(0)}:9001"
    upstream = f'{{ service: web, listen: "{listen}", protocol: http, fallback: [{{ datacenter: dc2 }}] }}'
    with linked(run, f"upstreams: [{upstream}]") as (local, remote, _), wan(run.fleet.ip(FAR_RELAY), far.ip) as relay:
        register(local, near.ip)
        register(remote, relay.ip)
        wait_until("the fallback", lambda: resolves(local, "web", relay.ip))
        wait_until("the apps", lambda: all(request(app.ip, "HEAD", "/")[0] == 200 for app in (near, far)))

        def call(stop: threading.Event) -> list[int]:
            statuses = []
            while not stop.is_set():
                statuses.append(request(local.ip, "HEAD", "/", port=9001)[0])
            return statuses

        with contextlib.ExitStack() as stack:
            callers = [stack.enter_context(load.background(call)) for _ in range(4)]
            time.sleep(1)
            require(relay.bytes == 0, "requests went to dc2 while the local instance was healthy")
            near.end(signal.SIGKILL)
            time.sleep(run.options.seconds)
        require(relay.bytes > 0, "no request went to dc2")
    statuses = [status for caller in callers for status in caller.result()]
    return {Metric("requests lost"): sum(status != 200 for status in statuses)}


def change(run: Run) -> Figures:
    delays = []
    with linked(run) as (local, remote, _):
        fill(local, remote, run.size)
        for number in range(1, CHANGES + 1):
            # Each change finds the link at rest.
            time.sleep(1)
            address, start = f"192.0.2.{number}", time.monotonic()
            register(remote, address)
            while not resolves(local, "web", address):
                require(time.monotonic() < start + 60, "the change has not arrived")
                time.sleep(0.002)
            delays.append((time.monotonic() - start) * 1000)
    return {Metric("delay, ms"): statistics.median(delays), Metric("the longest of a run, ms"): max(delays)}


def cost(run: Run) -> Figures:
    """Includes the write, one lookup and a second of idling for each change."""
    with linked(run) as (local, remote, relay):
        catalog = fill(local, remote, run.size)
        # The registrations are concurrent, so the last service need not be the last to arrive.
        path = "/v1/catalog/services?dc=dc2"
        names = set(map(service_name, range(run.size)))
        wait_until("all services", lambda: names <= set(json.loads(request(local.ip, "GET", path)[1])))
        time.sleep(5)
        with contextlib.closing(Client(remote)) as writer, contextlib.closing(Client(local)) as reader:
            bytes_before = relay.bytes
            remote_before = remote.cpu()
            local_before = local.cpu()
            for number in range(COST_CHANGES):
                change_port(catalog, number * run.size // COST_CHANGES, PORT + 1 + number, writer, reader)
            return {
                Metric("WAN traffic per change, bytes"): (relay.bytes - bytes_before) / COST_CHANGES,
                Metric("remote CPU time per change, ms", 1): (remote.cpu() - remote_before) * 1000 / COST_CHANGES,
                Metric("local CPU time per change, ms", 1): (local.cpu() - local_before) * 1000 / COST_CHANGES,
            }


def change_port(catalog: Catalog, instance: int, port: int, writer: Client, reader: Client) -> None:
    """Returns once the change has arrived, so that no two changes share a transfer."""
    writer.fetch("PUT", "/v1/txn", catalog.set_instance(instance, port))
    # Frequent polling would cost more CPU time than the change.
    time.sleep(1)
    path = f"/v1/catalog/service/{catalog.service_of(instance)}?dc=dc2"
    wait_until("the change", lambda: reader.call("GET", path)[0]["ServicePort"] == port, interval=1)


def cut(run: Run) -> Figures:
    with contextlib.ExitStack() as stack:
        is_remora = run.contender.program == REMORA
        local, remote = stack.enter_context(linked(run))[:2] if is_remora else federated_consuls(run)
        register(remote, "192.0.2.1")
        wait_until("the remote service", lambda: resolves(local, "web", "192.0.2.1"))
        remote.end(signal.SIGKILL)
        answered = 0
        for _ in range(LOOKUPS):
            answered += resolves(local, "web", "192.0.2.1")
            time.sleep(run.options.seconds / LOOKUPS)
    return {Metric("lookups answered, %", higher_is_better=True): 100 * answered / LOOKUPS}


def rest(run: Run) -> Figures:
    with linked(run) as (local, remote, relay):
        fill(local, remote, run.size)
        # The minute begins between two responses, so that it has a whole number of them.
        time.sleep(5)
        before = relay.bytes
        time.sleep(REST_SECONDS)
        return {Metric("WAN traffic, KB/min", 1): (relay.bytes - before) / 1024, Metric("connections"): relay.connections}


SUITE: Suite = {
    "failover": Workload(failover),
    "change": Workload(change, sizes=(1000,)),
    "cost": Workload(cost, sizes=(1000, 50_000)),
    "cut": Workload(cut, ("consul",)),
    "rest": Workload(rest, sizes=(1000,)),
}
