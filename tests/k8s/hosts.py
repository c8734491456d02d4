"""The scenario of an agent outside Kubernetes. It needs the local cluster."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.wait import Failure

from k8s.apps import UPSTREAM, deploy, get_pod, roll, start_caller, web_server
from k8s.cluster import KUBE, local
from k8s.commands import run, wait_for
from k8s.namespace import Namespace
from k8s.release import Release

# The two ends of the link between the node and the host.
NODE, HOST = "10.245.0.1", "10.245.0.2"
PODS = "10.244.0.0/24"


@dataclass(frozen=True)
class Host:
    """A network namespace whose only neighbor is the node."""

    pid: int
    processes: ExitStack
    namespace: Namespace

    def command(self, *arguments: str | Path) -> list[str | Path]:
        return ["nsenter", f"--target={self.pid}", "--net", *arguments]

    def shell(self, script: str) -> str:
        return run(self.command("busybox", "sh", "-ec", script))

    def start(self, *arguments: str | Path) -> None:
        with (self.namespace.directory / "host.log").open("a") as log:
            process = subprocess.Popen(self.command(*arguments), env=self.namespace.environment(), stdout=log, stderr=log)
        self.processes.enter_context(process)
        self.processes.callback(process.kill)


@contextmanager
def create_host(namespace: Namespace) -> Iterator[Host]:
    """The network namespace and its link disappear with its last process."""
    with ExitStack() as processes:
        holder = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE)
        processes.enter_context(holder)
        own = Path("/proc/self/ns/net").readlink()
        wait_for("the host's network", lambda: Path(f"/proc/{holder.pid}/ns/net").readlink() != own, True)
        link = f"ip link add host type veth peer name eth0 netns {holder.pid}"
        run([KUBE, "run", "sh", "-ec", f"{link}; ip address add {NODE}/30 dev host; ip link set host up"])
        host = Host(holder.pid, processes, namespace)
        host.shell(f"ip address add {HOST}/30 dev eth0; ip link set eth0 up; ip link set lo up")
        log = namespace.directory / "host.log"
        log.touch()
        try:
            yield host
        except Failure as error:
            raise Failure("\n".join([str(error), "-- the host's log", *log.read_text().splitlines()[-25:]])) from error


def start_agent(host: Host, release: Release) -> None:
    """Starts the service `db`, and an agent in which UPSTREAM calls the pods' `web`."""
    namespace = release.namespace
    files = namespace.directory / "host"
    files.mkdir()
    (files / "namespace").write_text("host")
    host.start("busybox", "httpd", "-f", "-p", "8080", "-h", files)
    token = namespace.directory / "join.token"
    token.write_text(release.secret("edge-token"))
    port = namespace.get("service", f"{release.fullname}-agents")["spec"]["ports"][0]["nodePort"]
    join = [f"--join={NODE}:{port}", f"--token-file={token}", "--node=host", f"--advertise={HOST}"]
    entries = ["--service=db:8080/namespace", f"--upstream=web--{namespace.name}:9000"]
    host.start(local(namespace.cluster.binary), "agent", *join, *entries)


def hosts(namespace: Namespace) -> None:
    """A host joins through agentService, calls a pod and is called by one, also after the servers were replaced."""
    local(namespace.cluster.binary)
    release = Release(namespace)
    release.install(separateNamespaces=True, inject={"enabled": True}, agentService={"enabled": True, "type": "NodePort"})
    deploy(namespace, "web", {"services": "web"}, web_server(periodSeconds=1))
    caller = start_caller(namespace, "db--default")
    with create_host(namespace) as host:
        # Joining needs only the node's port. The route is for the calls, in both directions.
        start_agent(host, release)
        wait_for("the host's service", lambda: release.health("db"), ["passing"])
        host.shell(f"ip route add {PODS} via {NODE}")
        # The agent learns the servers' own addresses, but must not depend on them.
        run(host.command("iptables", "-A", "OUTPUT", "-d", PODS, "-p", "tcp", "--dport", "8300", "-j", "DROP"))

        def wait_for_calls() -> None:
            wait_for("a call from the host", lambda: host.shell(UPSTREAM).strip(), namespace.name)
            wait_for("a call to the host", lambda: caller.shell(UPSTREAM), "host")

        get_pod(namespace, "web")
        wait_for_calls()
        with caller.count_requests("replacing all servers at once", {"upstream": UPSTREAM}):
            namespace.kubectl("delete", "pod", *release.pods())
            release.wait_for_voters(3)
            # Only an agent that has reconnected can find the new pod.
            roll(namespace, "web")
            wait_for_calls()
        wait_for("the host's service", lambda: release.health("db"), ["passing"])
