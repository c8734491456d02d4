"""Key operations on the leader of --servers servers, with fsync. The size is the number of connections.

Writes go to 100,000 keys and reads to 1,000 existing ones, in scattered order. CPU time is that of all servers.

grpc-put, json-put, json-txn   writes, beside etcd; the transaction has one comparison and one put
grpc-get, json-get             linearizable reads, beside etcd
json-serializable              serializable reads, beside etcd
json-watched                   puts while 10 clients watch all keys, beside etcd
consul-get, consul-stale       consistent and stale reads of /v1/kv, beside Consul
sustained                      SIZE minutes of gRPC puts of random values at 256 connections, beside etcd. From the second
                               minute on, each begins with a compaction. The short run is the first --seconds
"""

import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from functools import partial

from harness.client import Client, encode
from harness.server import Server
from harness.tools import need
from harness.wait import require

from benchmarks import load
from benchmarks.figures import RATE, Figures, Metric
from benchmarks.load import NUMBER, RANDOM, Request, grpc_request, http_request
from benchmarks.workloads import Run, Suite, Workload

WRITTEN_KEYS = 100_000
READ_KEYS = 1_000
WATCHERS = 10
SUSTAINED_CONNECTIONS = 256
KEY = f"keys/{NUMBER}"
# Digits are letters of base64, so this is a valid encoding with any number.
ENCODED_KEY = f"keysAAAA{NUMBER}"

# Builds a request, given the value of the keys.
Builder = Callable[[str], Request]


def grpc_put(value: str) -> Request:
    return grpc_request("/etcdserverpb.KV/Put", [KEY, value])


def grpc_get(value: str) -> Request:
    return grpc_request("/etcdserverpb.KV/Range", [KEY], expected=value[:64])


def json_put(value: str) -> Request:
    return http_request("POST", "/v3/kv/put", json.dumps({"key": ENCODED_KEY, "value": encode(value)}), '"revision"')


def json_get(value: str, **fields: bool) -> Request:
    return http_request("POST", "/v3/kv/range", json.dumps({"key": ENCODED_KEY, **fields}), encode(value)[:64])


def json_txn(value: str) -> Request:
    body = {
        "compare": [{"key": ENCODED_KEY, "target": "VERSION", "result": "GREATER", "version": "-1"}],
        "success": [{"request_put": {"key": ENCODED_KEY, "value": encode(value)}}],
    }
    return http_request("POST", "/v3/kv/txn", json.dumps(body), '"succeeded":true')


def consul_put(value: str) -> Request:
    return http_request("PUT", f"/v1/kv/{KEY}", value, "true")


def consul_get(mode: str, value: str) -> Request:
    return http_request("GET", f"/v1/kv/{KEY}?{mode}", "", encode(value)[:64])


@contextlib.contextmanager
def watch_all(server: Server, count: int) -> Iterator[None]:
    body = '{"create_request":{"key":"AA==","range_end":"AA=="}}'
    command = ["curl", "-sfN", "--noproxy", "*", f"http://{server.address}/v3/watch", "-d", body]
    if count:
        need("curl", "curl")
    with contextlib.ExitStack() as stack:
        watchers = [stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)) for _ in range(count)]
        for watcher in watchers:
            stack.callback(watcher.kill)
        yield
        require(all(watcher.poll() is None for watcher in watchers), "a watch has ended")


def measure(request: Builder, run: Run, fill: Builder | None = None, watchers: int = 0) -> Figures:
    servers = run.start(run.options.servers)
    leader = run.leader(servers)
    value = "v" * run.options.value_bytes
    if fill:
        load.send_each(leader, fill(value), READ_KEYS)
    keys = READ_KEYS if fill else WRITTEN_KEYS
    with watch_all(leader, watchers), load.connect(leader, request(value), run.size, keys) as connections:
        figures = connections.measure(servers, run.options.seconds)
    require(run.is_leader(leader), "the leader has changed during the run")
    return figures


def compact(server: Server) -> None:
    with contextlib.closing(Client(server)) as client:
        revision = client.etcd("kv/range", {"key": encode("none")})["header"]["revision"]
        client.etcd("kv/compaction", {"revision": revision})


def measure_sustained(run: Run) -> Figures:
    servers = run.start(run.options.servers)
    leader = run.leader(servers)
    request = grpc_put(RANDOM * (run.options.value_bytes // len(RANDOM)))
    minutes: dict[Metric, float] = {}
    rates = []
    with load.connect(leader, request, SUSTAINED_CONNECTIONS, WRITTEN_KEYS) as connections:
        short = connections.measure(servers, run.options.seconds)[RATE]
        for minute in range(1, run.size + 1):
            with load.background(lambda _: compact(leader)) if minute > 1 else contextlib.nullcontext():
                tally = connections.run("seconds", 60)
            rates.append(tally.requests / tally.seconds)
            minutes[Metric(f"minute {minute}: requests/s", higher_is_better=True)] = rates[-1]
            minutes[Metric(f"minute {minute}: p99.9, ms")] = tally.p999 * 1000
            minutes[Metric(f"minute {minute}: leader, resident, MB")] = leader.memory().resident
    rate = sum(rates) / len(rates)
    return {RATE: rate, Metric("of the short run's rate, %", higher_is_better=True): 100 * rate / short, **minutes}


def workload(function: Callable[[Run], Figures], *sizes: int, peer: str = "etcd", default: bool = True) -> Workload:
    return Workload(function, (peer,), sizes, default, benches=("kv_load",))


SUITE: Suite = {
    "grpc-put": workload(partial(measure, grpc_put), 1, 256),
    "json-put": workload(partial(measure, json_put), 256),
    "grpc-get": workload(partial(measure, grpc_get, fill=grpc_put), 64),
    "sustained": workload(measure_sustained, 3, default=False),
    "json-get": workload(partial(measure, json_get, fill=json_put), 64, default=False),
    "json-serializable": workload(
        partial(measure, partial(json_get, serializable=True), fill=json_put), 64, default=False
    ),
    "json-txn": workload(partial(measure, json_txn), 64, default=False),
    "json-watched": workload(partial(measure, json_put, watchers=WATCHERS), 64, default=False),
    "consul-get": workload(
        partial(measure, partial(consul_get, "consistent"), fill=consul_put), 64, peer="consul", default=False
    ),
    "consul-stale": workload(
        partial(measure, partial(consul_get, "stale"), fill=consul_put), 64, peer="consul", default=False
    ),
}
