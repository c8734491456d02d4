"""A generated catalog, which Remora and Consul get through /v1/txn."""

import math
from collections.abc import Callable
from dataclasses import dataclass

from harness.client import Client, in_parallel
from harness.server import Server
from harness.wait import require

# Consul accepts at most 64 operations in a transaction, and an instance with a check takes two.
BATCH = 32
PORT = 8000


def service_name(number: int) -> str:
    return f"svc-{number:08}"


def node_address(number: int) -> str:
    return f"10.{number // 65536}.{number // 256 % 256}.{number % 256}"


@dataclass(frozen=True)
class Catalog:
    """Services of equal size, whose instances take the nodes in turn."""

    services: int
    per_service: int
    nodes: int
    tags: tuple[str, ...] = ()
    # Whether each instance has its own address and a check.
    detailed: bool = False

    @property
    def instances(self) -> int:
        return self.services * self.per_service

    def service_of(self, instance: int) -> str:
        return service_name(instance // self.per_service)

    def node_of(self, instance: int) -> int:
        return instance % self.nodes

    def set_instance(self, number: int, port: int = PORT) -> list[object]:
        name = self.service_of(number)
        node = f"node-{self.node_of(number)}"
        identifier = f"{name}-{number % self.per_service}"
        service = {"ID": identifier, "Service": name, "Port": port, "Tags": self.tags}
        operations: list[object] = [{"Service": {"Verb": "set", "Node": node, "Service": service}}]
        if self.detailed:
            service["Address"] = node_address(self.nodes + number)
            check = {"Node": node, "CheckID": f"service:{identifier}", "Name": "http", "ServiceID": identifier}
            operations.append({"Check": {"Verb": "set", "Check": {**check, "Status": "passing"}}})
        return operations

    def register(self, server: Server) -> None:
        def set_node(number: int) -> list[object]:
            return [{"Node": {"Verb": "set", "Node": {"Node": f"node-{number}", "Address": node_address(number)}}}]

        for count, operations in ((self.nodes, set_node), (self.instances, self.set_instance)):
            in_transactions(server, count, operations)
        client = Client(server)
        for name in (service_name(0), service_name(self.services - 1)):
            found = len(client.call("GET", f"/v1/health/service/{name}?passing"))
            require(found == self.per_service, f"{name} has {found} instances instead of {self.per_service}")
        client.close()


def in_transactions(server: Server, count: int, operations: Callable[[int], list[object]]) -> None:
    def send(client: Client, batch: int) -> None:
        numbers = range(count)[batch * BATCH :][:BATCH]
        client.fetch("PUT", "/v1/txn", [each for number in numbers for each in operations(number)])

    in_parallel(server, math.ceil(count / BATCH), send)
