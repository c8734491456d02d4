"""One server's CPU time per operation, at 1x and 10x the data. Each response has the same size at both.

1x is SIZE keys and SIZE instances of 100 services; a tenth as many nodes, leases and sessions; and a
hundredth as many instances with TTL checks on the agent itself. Requests are sent one at a time.

all                                    every operation
etcd, consul-kv, catalog, dns, admin   one group of them
"""

import contextlib
import socket
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from harness.client import Client, encode, in_parallel, prefix_range
from harness.server import Server
from harness.wait import require

from benchmarks.catalog import Catalog, service_name
from benchmarks.figures import Figures, Metric
from benchmarks.workloads import Run, Suite, Workload

REPEATS = 200
SERVICES = 100
FOLDERS = 10
MAX_SIZE = 40_000
VALUE = "v" * 100
# The leases that are measured have ids above those of the data.
FIRST_LEASE = 10**9
PROBE_ADDRESS = "10.255.0.1"

# A name, and a function that sends the operation for the Nth time. Operations run in order, so that one
# can delete what the previous one has created.
Operations = Iterator[tuple[str, Callable[[int], object]]]


def stored_key(number: int) -> str:
    return f"data/{number % FOLDERS}/{number:08}"


def agent_service(identifier: str) -> object:
    return {"ID": identifier, "Name": service_name(0), "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}


def fill(server: Server, size: int) -> None:
    client = Client(server)
    client.put_keys(map(stored_key, range(size)), VALUE)
    client.put_keys((f"small/{number}" for number in range(10)), VALUE)
    Catalog(SERVICES, size // SERVICES, size // 10, ("v1",), detailed=True).register(server)
    in_parallel(server, size // 10, lambda c, n: c.etcd("lease/grant", {"ID": n + 1, "TTL": 3600}))
    in_parallel(server, size // 10, lambda c, _: c.call("PUT", "/v1/session/create", {"TTL": "1h"}))
    in_parallel(
        server, size // 100, lambda c, n: c.call("PUT", "/v1/agent/service/register", agent_service(f"own-{n}"))
    )
    for number in range(3):
        service = {"ID": f"probe-{number}", "Service": "probe", "Port": 80 + number}
        client.call("PUT", "/v1/catalog/register", {"Node": "probe", "Address": PROBE_ADDRESS, "Service": service})
    client.close()


def expect(client: Client, expected: str, method: str, path: str, body: object = None) -> bytes:
    response = client.fetch(method, path, body)
    require(expected.encode() in response, f"{method} {path}: no {expected} in {response[:300]!r}")
    return response


def etcd_operations(server: Server, client: Client) -> Operations:
    def post(name: str, body: object, expected: str = '"revision"') -> None:
        expect(client, expected, "POST", f"/v3/{name}", body)

    def new_key(number: int) -> dict[str, str]:
        return {"key": encode(f"{stored_key(number)}/etcd")}

    def transact(number: int) -> None:
        compare = {**new_key(number), "target": "VERSION", "result": "EQUAL", "version": 1}
        put = {"request_put": {**new_key(number), "value": value}}
        post("kv/txn", {"compare": [compare], "success": [put]}, '"succeeded":true')

    def create_watch(_: int) -> None:
        with contextlib.closing(Client(server)) as watcher:
            watcher.send("POST", "/v3/watch", {"create_request": everything})
            with watcher.connection.getresponse() as response:
                require(b'"created":true' in response.readline(), "a watch was not created")

    value = encode(VALUE)
    everything = prefix_range("data/")
    yield "put", lambda n: post("kv/put", {**new_key(n), "value": value})
    yield "get", lambda n: post("kv/range", new_key(n), value)
    yield "range with limit", lambda _: post("kv/range", {**everything, "limit": 10}, '"more":true')
    yield "count_only", lambda _: post("kv/range", {**everything, "count_only": True}, '"count"')
    yield "keys_only with limit", lambda _: post("kv/range", {**everything, "keys_only": True, "limit": 10}, '"kvs"')
    yield "txn", transact
    yield "delete", lambda n: post("kv/deleterange", new_key(n), '"deleted":"1"')
    yield "lease grant", lambda n: post("lease/grant", {"ID": FIRST_LEASE + n, "TTL": 3600}, '"TTL":"3600"')
    yield "lease keep-alive", lambda n: post("lease/keepalive", {"ID": FIRST_LEASE + n}, '"TTL":"3600"')
    yield "lease revoke", lambda n: post("lease/revoke", {"ID": FIRST_LEASE + n})
    yield "watch creation", create_watch
    yield "status", lambda _: post("maintenance/status", {}, '"leader"')


def consul_kv_operations(_: Server, client: Client) -> Operations:
    def path(number: int) -> str:
        return f"/v1/kv/{stored_key(number)}/consul"

    get = partial(expect, client, method="GET")
    sessions: list[str] = []
    yield "put", lambda n: expect(client, "true", "PUT", path(n), VALUE)
    yield "get", lambda n: get(encode(VALUE), path=path(n))
    yield "delete", lambda n: expect(client, "true", "DELETE", path(n))
    yield "cas", lambda n: expect(client, "true", "PUT", f"{path(n)}?cas=0", VALUE)
    yield "keys with separator", lambda _: get('"data/9/"', path="/v1/kv/data/?keys&separator=/")
    yield "recurse on 10 keys", lambda _: get('"small/9"', path="/v1/kv/small/?recurse")
    yield "session create", lambda _: sessions.append(client.call("PUT", "/v1/session/create", {"TTL": "1h"})["ID"])
    yield "session info", lambda n: get(sessions[n], path=f"/v1/session/info/{sessions[n]}")
    yield "session renew", lambda n: expect(client, sessions[n], "PUT", f"/v1/session/renew/{sessions[n]}")
    yield "lock acquire", lambda n: expect(client, "true", "PUT", f"{path(n)}?acquire={sessions[n]}", VALUE)
    yield "session destroy", lambda n: expect(client, "true", "PUT", f"/v1/session/destroy/{sessions[n]}")


def catalog_operations(_: Server, client: Client) -> Operations:
    def register(number: int) -> None:
        service = {"Service": service_name(number % SERVICES), "Port": 80}
        body = {"Node": f"new-{number}", "Address": "10.255.0.2", "Service": service}
        expect(client, "true", "PUT", "/v1/catalog/register", body)

    def list_after_change(number: int) -> None:
        register(number)
        expect(client, '"probe"', "GET", "/v1/catalog/services")

    put = partial(client.fetch, "PUT")
    yield "health of one service", lambda _: expect(client, '"probe-2"', "GET", "/v1/health/service/probe?passing")
    yield "one node", lambda _: expect(client, '"probe-2"', "GET", "/v1/catalog/node/probe")
    yield "list of services", lambda _: expect(client, '"probe"', "GET", "/v1/catalog/services")
    yield "register", register
    yield "deregister", lambda n: expect(client, "true", "PUT", "/v1/catalog/deregister", {"Node": f"new-{n}"})
    yield "register, then list services", list_after_change
    yield "agent service register", lambda n: put("/v1/agent/service/register", agent_service(f"new-{n}"))
    yield "TTL check, same status", lambda n: put(f"/v1/agent/check/pass/service:new-{n}")
    yield "TTL check, new status", lambda n: put(f"/v1/agent/check/warn/service:new-{n}")
    yield "agent service deregister", lambda n: put(f"/v1/agent/service/deregister/new-{n}")


def dns_operations(server: Server, _: Client) -> Operations:
    def query(name: str, record_type: int, number: int) -> None:
        labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
        udp.send(struct.pack("!6H", number, 0, 1, 0, 0, 0) + labels + struct.pack("!B2H", 0, record_type, 1))
        identifier, flags, _, answers = struct.unpack_from("!4H", udp.recv(4096))
        require(identifier == number and flags & 0xF == 0 and answers, f"no answer for {name}")

    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(5)
        udp.connect((server.ip, 8600))
        yield "A", partial(query, "probe.service.consul", 1)
        yield "SRV", partial(query, "probe.service.consul", 33)
        yield "PTR", partial(query, ".".join([*reversed(PROBE_ADDRESS.split(".")), "in-addr.arpa"]), 12)


def admin_operations(_: Server, client: Client) -> Operations:
    yield "/status", lambda _: expect(client, '"voters"', "GET", "/status")
    yield "/metrics", lambda _: expect(client, "remora_", "GET", "/metrics")
    yield "10 ms without requests", lambda _: time.sleep(0.01)


GROUPS = {
    "etcd": etcd_operations,
    "consul-kv": consul_kv_operations,
    "catalog": catalog_operations,
    "dns": dns_operations,
    "admin": admin_operations,
}


def await_quiet(server: Server) -> None:
    """Waits up to 5 s for deferred work, so that it counts for the operation that caused it."""
    for _ in range(100):
        before = server.cpu()
        time.sleep(0.05)
        if server.cpu() - before < 0.002:
            return


def measure(groups: Sequence[str], run: Run) -> Figures:
    require(run.size % 100 == 0 and run.size <= MAX_SIZE, f"the size must be a multiple of 100, up to {MAX_SIZE}")
    [server] = run.start(1, dns=True)
    fill(server, run.size * run.contender.scale)
    await_quiet(server)
    figures = {}
    for group in groups:
        for name, send in GROUPS[group](server, Client(server)):
            before = server.cpu()
            for number in range(REPEATS):
                send(number)
            await_quiet(server)
            figures[Metric(f"{group}: {name}, us")] = (server.cpu() - before) / REPEATS * 1e6
    return figures


SUITE: Suite = {
    "all": Workload(partial(measure, list(GROUPS)), sizes=(10_000,), scale=10),
    **{group: Workload(partial(measure, [group]), sizes=(10_000,), scale=10, default=False) for group in GROUPS},
}
