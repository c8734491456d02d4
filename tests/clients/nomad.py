"""Nomad's tasks, templates and deployments are undisturbed by both faults. With ACLs, tasks log in with their identities."""

import json
import secrets
import sys
from collections.abc import Callable
from pathlib import Path

from harness.server import Server, request
from harness.wait import require, wait_until

from clients import guide
from clients.cluster import continuously, unprivileged
from clients.hosts import MAX_HOSTS, PORT, Hosts, call, restart

CLIENTS = MAX_HOSTS - 1
SERVER_CONFIG = 'server { enabled = true, bootstrap_expect = 1, num_schedulers = 1, heartbeat_grace = "60s" }'
CLIENT_CONFIG = """
client {
  enabled = true
  network_interface = "lo"
  cpu_total_compute = 10000
  gc_disk_usage_threshold = 100
  gc_inode_usage_threshold = 100
  options {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist" = "raw_exec"
  }
  # The default of 5 s would hide a short gap.
  template { wait { min = "1ms", max = "10ms" } }
}
plugin "raw_exec" { config { enabled = true } }
"""
SECOND = 10**9
TEMPLATES = [
    {"DestPath": "local/backends", "EmbeddedTmpl": '{{ range service "web" }}{{ .Port }} {{ end }}', "Splay": 1},
    {"DestPath": "local/key", "EmbeddedTmpl": '{{ key "app/key" }}', "ChangeMode": "noop"},
]


class Nomad:
    """A server on the first host, and clients on the others. They find it through the agent on `port` of their host."""

    def __init__(self, hosts: Hosts, port: int, token: str) -> None:
        self.hosts = hosts
        self.agents = [self.start_agent(0, port, token)]
        self.server = self.agents[0]
        wait_until("Nomad's leader", lambda: call(self.server, "GET", "/v1/status/leader"))
        self.agents += [self.start_agent(number + 1, port, token) for number in range(CLIENTS)]
        wait_until("Nomad's clients", lambda: self.statuses("/v1/nodes") == ["ready"] * CLIENTS, 120, 0.2)

    def start_agent(self, number: int, port: int, token: str) -> Server:
        hosts = self.hosts
        ip = hosts.host_ip(number)
        name = f"nomad-{number}"
        tls = hosts.tls_settings("ca_file", "cert_file", "key_file")
        config = {
            "name": name,
            "data_dir": f"{hosts.dir}/{name}",
            "bind_addr": ip,
            "advertise": dict.fromkeys(("http", "rpc", "serf"), ip),
            "disable_update_check": True,
            "consul": {"address": f"{ip}:{port}", "ssl": hosts.is_secure, "token": token, **tls},
        }
        directory = self.config_dir(number)
        directory.mkdir()
        (directory / "agent.json").write_text(json.dumps(config))
        (directory / "role.hcl").write_text(CLIENT_CONFIG if number else SERVER_CONFIG)
        if hosts.is_secure and number == 0:
            (directory / "identities.hcl").write_text(guide.block("Workload identities", "hcl"))
        # As root, Nomad would rearrange the machine's cgroups.
        return hosts.spawn(name, unprivileged("nomad", "agent", "-config", str(directory)), ip, 4646)

    def config_dir(self, number: int) -> Path:
        return Path(self.hosts.dir, f"nomad-{number}.d")

    def run(self, script: str, **variables: str) -> None:
        url = f"http://{self.server.address}"
        # Nomad's API has no TLS here.
        script = script.replace("-jwks-ca-file nomad-agent-ca.pem ", "")
        self.hosts.run(script.replace("https://nomad.example:4646", url), NOMAD_ADDR=url, **variables)

    def set_up_identities(self, agent: Server, token: str) -> None:
        if self.hosts.is_secure:
            self.run(guide.block("Workload identities"), CONSUL_HTTP_ADDR=agent.address, CONSUL_HTTP_TOKEN=token)

    def statuses(self, path: str) -> list[str]:
        return [row["Status"] for row in call(self.server, "GET", path)]

    def submit(self, name: str) -> None:
        """Runs a task on each client, which is healthy once the file NAME.healthy exists. `front` has the templates."""
        serve = f"{sys.executable} -m http.server -b 127.0.0.1 $NOMAD_PORT_http"
        check = {"Type": "http", "Path": f"/{name}.healthy", "Interval": SECOND, "Timeout": 10 * SECOND}
        task = {
            "Name": name,
            "Driver": "raw_exec",
            "Config": {"command": "/bin/sh", "args": ["-c", f"cd {self.hosts.dir}; echo $$ >> {name}.pids; exec {serve}"]},
            "Consul": {},
            "LogConfig": {"Disabled": True},
            "Services": [{"Name": name, "PortLabel": "http", "Checks": [check]}],
            "Templates": TEMPLATES if name == "front" else [],
        }
        group = {
            "Name": name,
            "Count": CLIENTS,
            "Constraints": [{"Operand": "distinct_hosts"}],
            "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
            "Update": {"MinHealthyTime": SECOND},
            "Tasks": [task],
        }
        call(self.server, "POST", "/v1/jobs", {"Job": {"ID": name, "TaskGroups": [group]}})

    def pass_checks(self, name: str) -> None:
        self.hosts.write(f"{name}.healthy", "")
        wait_until(f"the deployment of {name}", lambda: self.statuses(f"/v1/job/{name}/deployments") == ["successful"], 90, 0.2)

    def deploy(self, name: str) -> None:
        self.submit(name)
        self.pass_checks(name)

    def read(self, task: str, path: str) -> list[str]:
        """Returns a file of a task from each client."""
        return [file.read_text() for file in Path(self.hosts.dir).glob(f"nomad-?/alloc/*/{task}/{path}")]

    def has_restarted(self, task: str) -> bool:
        pids = Path(self.hosts.dir, f"{task}.pids").read_text().split()
        return len(pids) != CLIENTS or not all(Path("/proc", pid).exists() for pid in pids)

    def check_undisturbed(self) -> None:
        backends = self.read("front", "local/backends")
        require([len(text.split()) for text in backends] == [CLIENTS] * CLIENTS, f"the backends are {backends}")
        for task in ("web", "front"):
            require(not self.has_restarted(task), f"{task} has restarted")

    def has_backends(self) -> bool:
        return len(self.hosts.get("/v1/health/service/web?passing")) == CLIENTS

    def check_catalog(self) -> None:
        require(self.has_backends(), "Remora's catalog has lost a backend")

    def change_key(self, put: Callable[[str, str], None]) -> None:
        value = secrets.token_hex()
        put("app/key", value)
        wait_until("the templates have the new value", lambda: self.read("front", "local/key") == [value] * CLIENTS)

    def stop_backends(self) -> None:
        """Also proves that `check_undisturbed` would have noticed their loss."""
        call(self.server, "DELETE", "/v1/job/web")
        wait_until("web leaves the catalog", lambda: not self.hosts.get("/v1/catalog/service/web"))
        wait_until("web leaves the templates", lambda: self.read("front", "local/backends") == [""] * CLIENTS)
        wait_until("the template restarts its task", lambda: self.has_restarted("front"))


def test(hosts: Hosts) -> str:
    # The other client's template stays connected while this edge restarts, and would see a gap.
    *_, edge = [hosts.start_edge(number) for number in range(MAX_HOSTS)]
    nomad = Nomad(hosts, PORT, hosts.create_token("Nomad", "nomad"))
    nomad.set_up_identities(edge, hosts.management_token)
    hosts.put("app/key", "first")
    nomad.deploy("web")
    nomad.deploy("front")
    nomad.submit("gated")
    wait_until("a failed probe", lambda: any("404" in check["Output"] for check in hosts.get("/v1/health/checks/gated")))

    def check_gate() -> None:
        require(nomad.statuses("/v1/job/gated/deployments") == ["running"], "an unhealthy deployment has ended")

    with continuously(nomad.check_undisturbed):
        hosts.kill_leader(check_gate, 5)
        nomad.change_key(hosts.put)
        with continuously(nomad.check_catalog):
            restart(edge)
            nomad.change_key(hosts.put)
        check_gate()
        nomad.pass_checks("gated")
        nomad.deploy("later")
    result = "no task restarted; templates followed; a deployment waited for its check"
    if not hosts.is_secure:
        nomad.stop_backends()
        return result

    token = nomad.read("web", "secrets/consul_token")[0]
    key = f"/v1/kv/app/key?token={token}"
    require(call(edge, "GET", "/v1/acl/token/self", token=token).get("AuthMethod"), "the task has not logged in")
    require(request(edge.ip, "GET", key)[0] == 200, "a task cannot read a key")
    require(request(edge.ip, "PUT", key, "")[0] == 403, "a task can write a key")
    nomad.stop_backends()
    wait_until("the stopped task's token is revoked", lambda: request(edge.ip, "GET", key)[0] == 403)
    return f"{result}; tasks logged in and out"
