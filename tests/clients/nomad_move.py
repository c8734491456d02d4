"""A Nomad cluster moves from Consul to Remora, back, and to Remora again, with the commands of the guide."""

import json
import shutil
import signal
import uuid
from functools import partial

from harness.server import Server
from harness.wait import require, wait_until

from clients import guide
from clients.cluster import continuously
from clients.hosts import MAX_HOSTS, Hosts, call
from clients.nomad import CLIENTS, Nomad

HTTP_PORT = 8510
HTTPS_PORT = 8511


class Consul:
    """An agent on each host. The first is the server."""

    def __init__(self, hosts: Hosts) -> None:
        self.token = str(uuid.uuid4()) if hosts.is_secure else ""
        self.agents = [self.start_agent(hosts, number) for number in range(MAX_HOSTS)]
        self.server = self.agents[0]

    def start_agent(self, hosts: Hosts, number: int) -> Server:
        ip = hosts.host_ip(number)
        name = f"consul-{number}"
        config: dict[str, object] = {
            "node_name": f"host-{number}",
            "server": number == 0,
            "bootstrap": number == 0,
            "retry_join": [hosts.host_ip(0)],
            "data_dir": f"{hosts.dir}/{name}",
            "bind_addr": ip,
            "client_addr": ip,
            "ports": {"http": HTTP_PORT, "https": HTTPS_PORT if hosts.is_secure else -1},
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
            "verify_incoming_https": hosts.is_secure,
            **hosts.tls_settings("ca_file", "cert_file", "key_file"),
        }
        if hosts.is_secure:
            config["acl"] = {"enabled": True, "default_policy": "deny", "tokens": {"master": self.token, "agent": self.token}}
        command = ["consul", "agent", "-config-file", hosts.write(f"{name}.json", json.dumps(config))]
        agent = hosts.spawn(name, command, ip, HTTP_PORT)
        wait_until(name, lambda: call(agent, "GET", f"/v1/health/node/host-{number}", token=self.token), interval=0.2)
        return agent

    def put(self, key: str, value: str) -> None:
        call(self.server, "PUT", f"/v1/kv/{key}", value, self.token)


def has_services(agent: Server, token: str, expected: set[str]) -> bool:
    """Returns whether the agent has these services, and a passing result of each check."""
    checks = [check for check in call(agent, "GET", "/v1/agent/checks", token=token).values() if check["ServiceName"]]
    is_passing = all(check["Status"] == "passing" and check["Output"] for check in checks)
    return is_passing and {check["ServiceName"] for check in checks} == expected


def switch_hosts(nomad: Nomad, consul: Consul, heading: str, agents: list[Server], token: str) -> None:
    """Runs a section of the guide on each host, and waits until its Nomad uses that host's entry of `agents`."""
    for number, (process, agent) in enumerate(zip(nomad.agents, agents, strict=True)):
        script = guide.block(heading).replace("127.0.0.1", process.ip).replace("/etc/nomad.d", str(nomad.config_dir(number)))
        for line in script.splitlines():
            if line == "systemctl restart nomad":
                process.end(signal.SIGINT)  # The KillSignal of Nomad's unit.
                process.start()
            else:
                nomad.run(line)
        # A stopping Nomad deregisters its own service, so only the new process can have registered it.
        expected = {"nomad-client", "web", "front"} if number else {"nomad"}
        wait_until(f"{heading}: host-{number}", partial(has_services, agent, token, expected), 120, 0.2)
        nomad.change_key(consul.put)


def force_leave(hosts: Hosts, node: str) -> bool:
    hosts.run(f"remora force-leave {node}")
    return True


def test(hosts: Hosts) -> str:
    consul = Consul(hosts)
    token = hosts.create_token("Nomad", "nomad", REMORA_HTTP_ADDR=consul.server.address, REMORA_TOKEN=consul.token)
    nomad = Nomad(hosts, HTTPS_PORT if hosts.is_secure else HTTP_PORT, token)
    nomad.set_up_identities(consul.server, consul.token)
    consul.put("app/key", "first")
    nomad.deploy("web")
    nomad.deploy("front")
    source = {"CONSUL_HTTP_ADDR": consul.server.address, "CONSUL_HTTP_TOKEN": consul.token}

    with continuously(nomad.check_undisturbed):
        # The lines before the command select the Consul of the example.
        follow = guide.block("1. Follow Consul").splitlines()[-1]
        importer = hosts.spawn("importer", hosts.shell(f"exec {follow}", **source), consul.server.ip)
        wait_until("the mirror", nomad.has_backends)
        with continuously(nomad.check_catalog):
            edges = [hosts.start_edge(number) for number in range(MAX_HOSTS)]
            nomad.run(guide.block("2. Pause scheduling"))
            nomad.submit("later")
            switch_hosts(nomad, consul, "3. Switch each host", edges, hosts.management_token)
            switch_hosts(nomad, consul, "Roll back", consul.agents, consul.token)
        for number, edge in enumerate(edges):
            edge.end(signal.SIGTERM)
            shutil.rmtree(f"{hosts.dir}/edge-{number}")
            wait_until("the edge's removal", partial(force_leave, hosts, f"host-{number}"), interval=0.2)
        wait_until("the mirror after the rollback", nomad.has_backends)
        nomad.change_key(consul.put)

        edges = [hosts.start_edge(number) for number in range(MAX_HOSTS)]
        switch_hosts(nomad, consul, "3. Switch each host", edges, hosts.management_token)
        require(not call(nomad.server, "GET", "/v1/job/later/allocations"), "a job was placed during the pause")
        nomad.run(guide.block("4. Resume scheduling"))
        nomad.pass_checks("later")
        nomad.change_key(hosts.put)

    # Consul's agents still have the stopped tasks. A new service makes the importer copy their nodes again.
    nomad.stop_backends()
    for agent in consul.agents:
        call(agent, "PUT", "/v1/agent/service/register", {"Name": "marker"}, consul.token)
    wait_until("the mirrored markers", lambda: len(hosts.get("/v1/catalog/service/marker")) == MAX_HOSTS)
    importer.end(signal.SIGTERM)
    require(not hosts.get("/v1/catalog/service/web"), "the importer has revived a stopped task")
    require(importer.process.returncode == 0, f"the importer has exited with {importer.process.returncode}")
    hosts.run("remora import consul --remove-mirror", **source)
    for agent in consul.agents:
        agent.end(signal.SIGKILL)
    nomad.change_key(hosts.put)
    wait_until("the moved tasks without the mirror", lambda: len(hosts.get("/v1/health/service/front?passing")) == CLIENTS)
    return f"{MAX_HOSTS} hosts moved, rolled back and moved again; no template lost a backend, and no task restarted"
