"""The agents and apps of a cell: servers, perhaps a relay, two callees' edges and a caller's edge."""

import os
import signal
import sys
from dataclasses import dataclass
from pathlib import Path

from harness.server import Server

from .apps_network import Network, check_result
from .cluster import CLONE_NEWNS, LIBC, Refused, die_with_parent, run, wait_until

# A resolv.conf cannot specify another.
RESOLVER_PORT = 53
# From linux/mount.h.
MS_BIND = 0x1000
SERVICE_MANAGER = Path(__file__).parents[1] / "it/clients/service_manager.py"
KEY = "app/setting"
# These edges may read everything, so that the row `data` reaches them too.
POLICY = """
service_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
key_prefix "" { policy = "read" }
"""


@dataclass
class App:
    name: str
    port: int
    protocol: str = "http"

    @property
    def upstream_port(self):
        return self.port + 1000

    @property
    def line(self):
        return f"{self.name}\n".encode()


APPS = [App("web", 8001), App("db", 8002, "tcp")]
# Nobody calls it, so a cell can stop it to see whether checks are current.
CANARY = App("canary", 8003)


class Site:
    """`place` is that of the cell's name. `edges` holds the caller's and the callees' edges."""

    def __init__(self, cluster, place):
        self.cluster = cluster
        self.place = place
        self.network = Network()
        self.apps = APPS
        self.file = cluster.directory / "rendered"
        self.relay = None
        self.edge_config = {}
        self.policies = []

    def start_servers(self, count, config):
        for server in self.cluster.add_servers(count, config):
            self.network.add_host(server)
            # A busy disk would cause elections.
            self.cluster.mount_tmpfs(server.data_dir)
        self.servers = self.cluster.start_servers()
        self.put_key("first")
        if self.place == "policies":
            token = self.cluster.add_policy("apps", POLICY)
            self.edge_config = {"acl": {"token_file": self.cluster.write_file("apps.token", token)}}
            self.policies = ["apps"]

    def add_relay(self, name):
        return self.network.add_host(self.cluster.add_edge(name, role="relay", has_disk=True))

    def add_edge(self, name, has_disk=False):
        sources = [self.relay] if self.relay else None
        edge = self.cluster.add_edge(
            name, self.edge_config, policies=self.policies, sources=sources, has_disk=has_disk
        )
        return self.network.add_host(edge)

    def add_edges(self, callees_have_disks):
        """Starts the apps, but not their edges."""
        self.callees = [self.add_edge(name, callees_have_disks) for name in ("callee1", "callee2")]
        for callee in self.callees:
            for app in self.apps:
                self.start_instance(app, callee)
        self.canary = self.start_instance(CANARY, self.callees[0])
        self.caller = self.add_edge("caller", has_disk=True)
        self.configure_caller()
        self.edges = [*self.callees, self.caller]

    def start_instance(self, app, edge):
        script = Path(__file__).with_name("apps_server.py")
        command = [sys.executable, "-I", script, app.name, edge.ip, str(app.port), self.mode_file(edge)]
        log = self.cluster.directory / f"{app.name}-{edge.name}.log"
        instance = Server(command, edge.ip, log, port=app.port)

        def prepare_child():
            self.network.hosts[edge].enter()
            die_with_parent()

        instance.before_exec = prepare_child
        self.cluster.cleanup.callback(instance.end, signal.SIGKILL)
        # The short form, so that the cells depend on its timing.
        edge.arguments = [*edge.arguments, "--service", f"{app.name}:{app.port}/health"]
        return instance.start()

    def mode_file(self, edge):
        """Selects the behaviour of the edge's apps. See apps_server.py."""
        return self.cluster.directory / f"{edge.name}.mode"

    def supervise(self, edge):
        """Has the edge run as under systemd, which keeps its sockets and starts it again."""
        edge.arguments = [sys.executable, "-I", SERVICE_MANAGER, self.pid_file(edge), *edge.arguments]

    def pid_file(self, edge):
        return self.cluster.directory / f"{edge.name}.pid"

    def send_signal(self, edge, number):
        """Signals a supervised edge, and returns its process id."""
        pid = self.pid_file(edge).read_text()
        os.kill(int(pid), number)
        return pid

    def restart(self, edge):
        """Restarts a supervised edge. Returns once the next process responds."""
        old = self.send_signal(edge, signal.SIGTERM)
        wait_until(f"{edge.name} has restarted", lambda: self.pid_file(edge).read_text() != old)
        edge.must("GET", "/livez")

    def configure_caller(self):
        ip = self.caller.ip
        self.caller.config["dns"]["listen"] = [f"{ip}:{RESOLVER_PORT}"]
        self.caller.config["upstreams"] = [
            {"service": app.name, "listen": f"{ip}:{app.upstream_port}", "protocol": app.protocol}
            for app in self.apps
        ]
        template = f"key {{{{ key('{KEY}') }}}}\n"
        for app in self.apps:
            template += f"{{% for i in service('{app.name}') %}}\n"
            template += "{{ i.name }} {{ i.address }}\n{% endfor %}\n"
        self.caller.config["templates"] = [{"contents": template, "destination": str(self.file)}]
        self.replace_system_file("resolv.conf", f"nameserver {ip}\n")
        # Other modules would ask a daemon outside the cell's namespaces.
        self.replace_system_file("nsswitch.conf", "hosts: files dns\n")

    def replace_system_file(self, name, text):
        """Affects only the cell's mount namespace."""
        run("mount", "--bind", self.cluster.write_file(name, text), f"/etc/{name}")

    def limit_memory(self, edge, size):
        """Needs a `LimitedCluster`.

        RLIMIT_DATA counts reserved memory, so an agent cannot live within a small one. Without a
        cgroup, the edge is therefore shown the file of a limit that nothing enforces.
        """
        self.cluster.limit(edge, size)
        if self.cluster.mechanism != "RLIMIT_DATA":
            return
        directory = self.cluster.directory / f"{edge.name}.cgroup"
        directory.mkdir()
        (directory / "memory.max").write_text(str(size))

        def show_limit():
            check_result(LIBC.unshare(CLONE_NEWNS))
            check_result(LIBC.mount(bytes(directory), b"/sys/fs/cgroup", None, MS_BIND, None))

        edge.set_limits = show_limit

    def start_edges(self):
        start_all(self.edges)
        if self.place == "relay":
            self.cluster.cleanup.enter_context(self.network.drop(self.edges, self.servers))
        if self.relay:
            wait_until(
                "the edges follow their relay",
                lambda: all(self.find_source(edge) is self.relay for edge in self.edges),
            )

    def find_source(self, agent):
        def find():
            address = agent.status().get("upstream")
            return next((other for other in self.cluster.agents if other.peer == address), None)

        return wait_until(f"{agent.name} has a source", find)

    def put_key(self, value):
        wait_until("a write succeeds", lambda: self.servers[0].must("PUT", f"/v1/kv/{KEY}", value))

    def read_file(self, label):
        """Returns the addresses of an app in the rendered file, or the value for the label `key`."""
        try:
            lines = self.file.read_text().splitlines()
        except FileNotFoundError as error:
            raise Refused("the file has not been rendered") from error
        return {line.split()[1] for line in lines if line.startswith(f"{label} ")}


def start_all(agents):
    for agent in agents:
        agent.start()
    for agent in agents:
        agent.wait_ready()
