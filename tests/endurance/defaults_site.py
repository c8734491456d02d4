"""The cluster of the deployment guide: an administrator's machine, and hosts that get their directories from it."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from harness.wait import require

from .apps_network import Network
from .cluster import Cluster, Refused, wait_until
from .defaults_host import Host

KEY = "web/password"
SECRET = "covert-password"
# An agent logs transient reasons for not joining in the same way as these. A server that is behind admits nobody.
DENIAL = re.compile(r"why=.*(token|removed|denied|name|fallen behind)|does not admit it")


class Site:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.network = Network()
        self.hosts: list[Host] = []
        self.servers: list[Host] = []
        # The last is the current one.
        self.management_tokens: list[str] = []
        self.admin = self.add_host("admin")

    def add_host(self, name: str) -> Host:
        host = Host(self.cluster, self.network, name, f"192.0.2.{10 + len(self.cluster.agents)}")
        self.hosts.append(host.start())
        wait_until(f"{name} has booted", host.has_booted)
        return host

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script in the administrator's shell, which talks to s1."""
        return self.admin.attempt(f"source cluster/admin/env; {script}")

    def run(self, script: str) -> str:
        return self.admin.run(f"source cluster/admin/env; {script}")

    def run_or_follow_refusal(self, command: str, option: str) -> tuple[str, bool]:
        """Returns the output, and whether the command has needed the option. A refusal must name it."""
        result = self.attempt(command)
        if result.returncode == 0:
            return result.stdout, False
        flag = option.split()[0]
        require(flag in result.stderr, f"`{command}` fails without naming {flag}: {result.stderr.strip()}")
        return self.run(f"{command} {option}"), True

    def query(self, command: str) -> Any:
        return json.loads(self.run(f"{command} --json"))

    def install(self, host: Host, directory: str, options: str = "") -> None:
        host.receive(self.admin, directory)
        name = directory.rpartition("/")[2]
        host.path("/run/arguments").unlink(missing_ok=True)
        host.run(f"{name}/install {options} && rm -r {name}")

    def deploy(self, count: int) -> None:
        self.servers = [self.add_host(f"s{number}") for number in range(1, count + 1)]
        self.admin.run("remora init " + " ".join(f"{server.name}={server.ip}" for server in self.servers))
        self.read_management_token()
        for server in self.servers:
            self.install(server, f"cluster/{server.name}")
        self.settle()
        self.put(KEY, SECRET)

    def read_management_token(self) -> None:
        self.cluster.token = self.admin.path("cluster/admin/management-token").read_text().strip()
        self.management_tokens.append(self.cluster.token)

    def add_server(self, host: Host, node: str = "") -> None:
        node = node or host.name
        self.run(f"remora servers add {node}={host.ip}")
        self.install(host, f"cluster/{node}")

    def settle(self) -> None:
        """Waits until every server is ready and current, and one of three may stop."""
        for server in self.servers:
            wait_until(f"{server.name} is ready", lambda it=server: it.must("GET", "/readyz?startup"))
            wait_until(f"{server.name} is current", lambda it=server: it.must("GET", "/v1/catalog/nodes?consistent"))
        voters = 3 if len(self.servers) >= 3 else 1
        wait_until("the servers vote", lambda: len(self.servers[0].status()["voters"]) >= voters)

    def put(self, key: str, value: str) -> None:
        wait_until(f"{key} is written", lambda: self.servers[0].must("PUT", f"/v1/kv/{key}", value))

    def create_token(self, policy: str, rules: str = "") -> dict[str, str]:
        """Creates the policy too, if there are rules."""
        if rules:
            self.run(f"remora acl policy create --name {policy} --rules '{rules}'")
        token: dict[str, str] = self.query(f"remora acl token create --policy-name {policy}")
        return token


@contextmanager
def open_site() -> Iterator[Site]:
    with Cluster() as cluster:
        yield Site(cluster)


def can_read(host: Host, token: str) -> bool:
    """Returns whether a token reads the secret. An outage is neither answer, and is waited out."""

    def probe() -> int:
        response = host.call("GET", f"/v1/kv/{KEY}?raw&stale", token=token)
        if response.status not in (200, 401, 403):
            raise Refused(str(response))
        return int(response.status)

    return bool(wait_until(f"{host.name} judges a read", probe) == 200)


def can_control_socket_read(host: Host) -> bool:
    return SECRET in host.attempt(f"remora kv get {KEY}").stdout


def is_admitted(host: Host, *arguments: str) -> bool:
    """Starts the host's agent, and waits for the cluster's verdict."""
    host.start_agent(*arguments)

    def probe() -> str:
        # A former member is ready with the state on its disk. This read needs the leader.
        if host.is_ready() and host.call("GET", "/v1/catalog/nodes?consistent").status == 200:
            return "admitted"
        require("panicked" not in host.log(), f"the agent of {host.name} has crashed")
        if DENIAL.search(host.log()) or not host.has_agent():
            return "denied"
        raise Refused(host.log().strip().rpartition("\n")[2])

    return bool(wait_until(f"{host.name} is admitted or denied", probe) == "admitted")
