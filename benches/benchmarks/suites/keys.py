"""The memory of one server with many keys, beside etcd, and its time from `kill -9` to a linearizable read.

txn        SIZE keys of --value-bytes, written in transactions of 100
puts       the same, written by single gRPC puts in scattered order
versions   SIZE old versions of 100 bytes, of 1,000 keys
"""

import signal
import time
from collections.abc import Callable
from functools import partial

from harness.client import Client, encode
from harness.server import Server, request
from harness.wait import require, wait_until

from benchmarks import load
from benchmarks.figures import ANONYMOUS, RESIDENT, Figures, Metric
from benchmarks.suites.kv import grpc_put
from benchmarks.workloads import Run, Suite, Workload

VERSIONED_KEYS = 1000
VERSION_BYTES = 100
# Allocators return freed memory with a delay.
SETTLE_SECONDS = 2


def key(number: int) -> str:
    return f"keys/{number:08}"


def fill_by_transactions(server: Server, keys: int, value: str) -> None:
    Client(server).put_keys(map(key, range(keys)), value)


def fill_by_puts(server: Server, keys: int, value: str) -> None:
    load.send_each(server, grpc_put(value), keys)


def await_read(server: Server) -> None:
    def answers() -> bool:
        return request(server.ip, "POST", "/v3/kv/range", '{"key":"YQ=="}', server.port, 20)[0] == 200

    wait_until("a linearizable read", answers, interval=0.005)


def measure_keys(fill: Callable[[Server, int, str], None], run: Run) -> Figures:
    [server] = run.start(1)
    await_read(server)
    empty = server.memory().resident
    before = server.cpu()
    fill(server, run.size, "v" * run.options.value_bytes)
    cpu = server.cpu() - before
    time.sleep(SETTLE_SECONDS)
    full = server.memory()

    server.end(signal.SIGKILL)
    start = time.monotonic()
    server.start()
    await_read(server)
    restart = time.monotonic() - start
    time.sleep(SETTLE_SECONDS)
    restarted = server.memory().resident
    require(Client(server).count_keys("keys/") == run.size, "keys are missing after the restart")
    per_key = (full.resident - empty) * 2**20 / run.size
    return {
        Metric("resident when empty, MB", 1): empty,
        RESIDENT: full.resident,
        ANONYMOUS: full.anonymous,
        Metric("bytes per key, beyond its value"): per_key - run.options.value_bytes,
        Metric("CPU time per written key, us", 1): cpu / run.size * 1e6,
        Metric("restart, ms"): restart * 1000,
        Metric("resident after the restart, MB", 1): restarted,
    }


def measure_versions(run: Run) -> Figures:
    [server] = run.start(1)
    client = Client(server)
    client.put_keys(map(key, range(VERSIONED_KEYS)), "a" * VERSION_BYTES)
    first_version = {"key": encode(key(0))}
    first_version["revision"] = client.etcd("kv/range", first_version)["header"]["revision"]
    before = server.memory().resident
    client.put_keys((key(number % VERSIONED_KEYS) for number in range(run.size)), "b" * VERSION_BYTES)
    time.sleep(SETTLE_SECONDS)
    after = server.memory().resident
    value = client.etcd("kv/range", first_version)["kvs"][0]["value"]
    require(value == encode("a" * VERSION_BYTES), "the oldest version is gone")
    return {RESIDENT: after, Metric("bytes per old version, with its value"): (after - before) * 2**20 / run.size}


SUITE: Suite = {
    "txn": Workload(partial(measure_keys, fill_by_transactions), ("etcd",), (100_000,)),
    "puts": Workload(partial(measure_keys, fill_by_puts), ("etcd",), (100_000,), benches=("kv_load",)),
    "versions": Workload(measure_versions, ("etcd",), (100_000,)),
}
