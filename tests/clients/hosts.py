"""The setups of Nomad, Vault and Terraform: each host has an edge, without or with ACLs, mutual TLS and a policy."""

import json
import shutil
import signal
import uuid
from contextlib import closing
from pathlib import Path
from typing import Any

from harness.client import Client
from harness.server import Server
from harness.wait import Failure, require, wait_until

from clients import guide
from clients.cluster import Cluster, output

PORT = 18500  # Of an edge's listener for the programs. The tests use plain HTTP on port 8500.
MAX_HOSTS = 3


def call(server: Server, method: str, path: str, body: object = None, token: str = "") -> Any:
    """Returns the JSON of a response. Any status but 2xx is an OSError, which `wait_until` retries."""
    with closing(Client(server)) as client:
        if token:
            client.headers["Authorization"] = f"Bearer {token}"
        client.send(method, path, body)
        response = client.connection.getresponse()
        text = response.read()
    if response.status // 100 != 2:
        raise OSError(f"{method} {path}: {response.status} {text[:300]!r}")
    return json.loads(text or "null")


class Hosts(Cluster):
    def __init__(self, network: int, remora: str, is_secure: bool) -> None:
        super().__init__(network, remora)
        self.is_secure = is_secure
        self.scheme = "https" if is_secure else "http"
        self.management_token = str(uuid.uuid4()) if is_secure else ""
        self.ca = f"{self.dir}/ca.crt"
        self.cert = f"{self.dir}/host.crt"
        self.key = f"{self.dir}/host.key"

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            super().__exit__(kind, error, traceback)
        except OSError:
            # Nomad's tasks outlive their agent, and one that is starting creates files during the removal.
            wait_until("the removal of the directory", self.remove_directory)

    def remove_directory(self) -> bool:
        shutil.rmtree(self.dir)
        return True

    def start(self) -> None:
        Path(self.dir, "bin").mkdir()
        Path(self.dir, "bin/remora").symlink_to(self.remora)
        acl = ""
        if self.is_secure:
            token_file = self.write("management.token", self.management_token)
            acl = f"acl: {{ enabled: true, default_policy: deny, management_token_file: {token_file} }}"
        self.servers = [self.agent(0, True, extra=acl)]
        self.servers[0].wait_ready()
        self.servers += [self.agent(number, True, [0], acl) for number in (1, 2)]
        wait_until("all servers vote", lambda: all(map(Server.is_ready, self.servers)) and len(self.get("/status")["voters"]) == 3)
        self.join_token = self.create_token("Limit the edges", "edge") or self.tokens[1]
        if self.is_secure:
            names = ",".join(f"IP:{self.host_ip(number)}" for number in range(MAX_HOSTS))
            create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
            self.run(f"{create} -subj /CN=ca -keyout ca.key -out ca.crt")
            self.run(
                f"{create} -subj /CN=host -keyout host.key -out host.crt -CA ca.crt -CAkey ca.key"
                f" -addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
            )

    def host_ip(self, number: int) -> str:
        return self.ip(10 + number)

    def start_edge(self, number: int) -> Server:
        ip = self.host_ip(number)
        name = f"edge-{number}"
        http: dict[str, object] = {"listen": [f"{ip}:8500", f"https://{ip}:{PORT}" if self.is_secure else f"{ip}:{PORT}"]}
        if self.is_secure:
            http["tls"] = {"cert": self.cert, "key": self.key, "client_ca": self.ca}
        config = {
            "node": f"host-{number}",
            "role": "edge",
            "data_dir": f"{self.dir}/{name}",
            "cluster": {"advertise": ip, "join": [f"{server.ip}:8300" for server in self.servers]},
            "http": http,
            "dns": {"listen": []},
        }
        command = [self.remora, "agent", "-c", self.write(f"{name}.yaml", json.dumps(config))]
        edge = self.add(Server(command, ip, f"{self.dir}/{name}.log", self.join_token))
        edge.wait_ready()
        require(self.get("/status", edge)["holds_all_keys"] != self.is_secure, f"{name} replicates the wrong keys")
        return edge

    def get(self, path: str, agent: Server | None = None) -> Any:
        return call(agent or self.leader(), "GET", path, token=self.management_token)

    def put(self, key: str, value: str) -> None:
        call(self.leader(), "PUT", f"/v1/kv/{key}", value, self.management_token)

    def shell(self, script: str, **variables: str) -> list[str]:
        """Returns the command that runs a script in the cluster's directory, as its administrator."""
        variables = {"REMORA_HTTP_ADDR": self.leader().address, "REMORA_TOKEN": self.management_token, **variables}
        assignments = [f"{name}={value}" for name, value in variables.items() if value]
        return ["env", "-C", self.dir, *assignments, "bash", "-euo", "pipefail", "-c", f"PATH=$PWD/bin:$PATH\n{script}"]

    def run(self, script: str, **variables: str) -> str:
        return output(*self.shell(script, **variables))

    def create_token(self, heading: str, name: str, **variables: str) -> str:
        """Runs a section of the guide, and returns the token that it saves. Without ACLs, the token is empty."""
        if not self.is_secure:
            return ""
        self.run(guide.block(heading), **variables)
        if token := Path(self.dir, f"{name}.token").read_text().strip():
            return token
        raise Failure(f"{name}.token is empty")

    def tls_settings(self, ca: str, cert: str, key: str) -> dict[str, str]:
        """Returns a client's TLS files under the names that its program uses."""
        return {ca: self.ca, cert: self.cert, key: self.key} if self.is_secure else {}


def restart(edge: Server) -> None:
    edge.end(signal.SIGTERM)
    edge.start()
    edge.wait_ready()
