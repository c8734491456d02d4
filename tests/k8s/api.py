"""A client of the API server, for more requests than kubectl can send."""

import json
import socket
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

from harness.wait import require

from k8s.commands import TIMEOUT
from k8s.namespace import Json


@dataclass(frozen=True)
class Api:
    # Where `kubectl proxy` listens.
    proxy: Path

    def send(self, method: str, path: str, body: Json = None, timeout: float = TIMEOUT) -> HTTPResponse:
        connection = HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as stream:
            stream.settimeout(timeout)
            stream.connect(str(self.proxy))
            connection.sock = stream
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            return connection.getresponse()

    def call(self, method: str, path: str, body: Json = None) -> tuple[int, Json]:
        with closing(self.send(method, path, body)) as response:
            return response.status, json.load(response)

    def ok(self, method: str, path: str, body: Json = None) -> Json:
        status, result = self.call(method, path, body)
        require(status < 300, f"{method} {path}: {status} {result.get('message')}")
        return result

    def create(self, path: str, name: str, **fields: Json) -> Json:
        return self.ok("POST", path, {"metadata": {"name": name}, **fields})

    def watch(self, path: str, query: str) -> Iterator[Json]:
        with closing(self.send("GET", f"{path}?watch=true&timeoutSeconds=20&{query}")) as response:
            yield from map(json.loads, response)


def version(item: Json) -> int:
    return int(item["metadata"]["resourceVersion"])


def names(items: list[Json]) -> list[str]:
    return [item["metadata"]["name"] for item in items]
