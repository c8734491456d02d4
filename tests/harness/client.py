"""Sends requests one at a time, for set-up and for light load. Any status but 200 fails the run."""

import base64
import contextlib
import http.client
import json
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Any, TypeVar

from harness.server import Server
from harness.wait import Failure

T = TypeVar("T")


class Client:
    """A persistent HTTP connection."""

    def __init__(self, server: Server, token: str = "") -> None:
        self.connection = http.client.HTTPConnection(server.ip, server.port, timeout=60)
        self.headers = {"X-Consul-Token": token} if token else {}

    def send(self, method: str, path: str, body: object = None) -> None:
        """Sends a text as it is, and any other body as JSON."""
        self.request = f"{method} {path}"
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        # With bytes, the head and the body leave in one write.
        self.connection.request(method, path, None if text is None else text.encode(), self.headers)

    def receive(self) -> bytes:
        response = self.connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise Failure(f"{self.request}: {response.status} {body[:300]!r}")
        return body

    def fetch(self, method: str, path: str, body: object = None) -> bytes:
        self.send(method, path, body)
        return self.receive()

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.fetch(method, path, body) or "null")

    def etcd(self, name: str, body: object) -> Any:
        return self.call("POST", f"/v3/{name}", body)

    def count_keys(self, prefix: str) -> int:
        return int(self.etcd("kv/range", {**prefix_range(prefix), "count_only": True}).get("count", 0))

    def put_keys(self, keys: Iterable[str], value: str) -> None:
        """Writes keys in transactions of 100."""
        encoded = encode(value)
        for batch in batches(keys, 100):
            self.etcd("kv/txn", {"success": [{"request_put": {"key": encode(key), "value": encoded}} for key in batch]})

    def close(self) -> None:
        self.connection.close()


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix_range(prefix: str) -> dict[str, str]:
    return {"key": encode(prefix), "range_end": encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


def batches(items: Iterable[T], size: int) -> Iterator[list[T]]:
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch


def in_parallel(server: Server, count: int, action: Callable[[Client, int], object], token: str = "") -> None:
    """Calls `action` with each number below `count`, on eight connections."""
    connections = 8

    def run_share(first: int) -> None:
        with contextlib.closing(Client(server, token)) as client:
            for number in range(first, count, connections):
                action(client, number)

    with ThreadPoolExecutor(connections) as pool:
        list(pool.map(run_share, range(connections)))
