"""Scenarios in which Remora replaces the etcd of Kubernetes. They need the local cluster."""

import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from harness.wait import require

from k8s import workload
from k8s.api import Api, names, version
from k8s.client import Client
from k8s.cluster import KUBE, local
from k8s.commands import expect_equal, run, wait_for
from k8s.namespace import Json, Namespace

MEMBERS = (1, 2, 3)
FAULT_SECONDS = 8
WRITES_PER_SECOND = 10
FREEZES = 5


@dataclass(frozen=True)
class Store:
    namespace: Namespace
    name: str
    # A member's number completes it.
    address: str

    def url(self, member: int, port: int = 2379) -> str:
        return f"http://{self.address}{member}:{port}"

    def endpoints(self) -> str:
        return ",".join(map(self.url, MEMBERS))

    def status(self) -> list[Json]:
        etcdctl = self.namespace.cluster.tools / "etcdctl"
        output = run([KUBE, "run", etcdctl, f"--endpoints={self.endpoints()}", "endpoint", "status", "-w", "json"])
        return [member["Status"] for member in json.loads(output)]

    def leader(self) -> str:
        """Waits until all members agree on the leader, and returns the name of its daemon."""
        leaders: list[int] = []

        def count_leaders() -> int:
            status = self.status()
            ids = {member.get("leader") for member in status}
            leaders[:] = [n for n, member in zip(MEMBERS, status) if ids == {member["header"]["member_id"]}]
            return len(leaders)

        wait_for(f"a leader of {self.name}", count_leaders, 1)
        return f"{self.name}-{leaders[0]}"


def start_remora(remora: Store) -> None:
    binary = local(remora.namespace.cluster.binary)
    token = run([binary, "join-token", "--offline"]).split()[0]
    members = ",".join(f"remora-{n}={remora.url(n, 2380)}" for n in MEMBERS)
    for n in MEMBERS:
        flags = [f"--name=remora-{n}", f"--data-dir=/run/remora-{n}", f"--initial-cluster={members}"]
        flags += [f"--{flag}-client-urls={remora.url(n)}" for flag in ("listen", "advertise")]
        flags += [f"--{flag}-peer-urls={remora.url(n, 2380)}" for flag in ("listen", "initial-advertise")]
        run([KUBE, "start", f"remora-{n}", "env", f"REMORA_JOIN_TOKEN={token}", binary, "etcd", *flags])
    remora.leader()


def write_through_fault(api: Api, path: str, target: Store, signal: str) -> tuple[float, float]:
    """Signals the leader under writes. Returns the longest time without a success, and the slowest write."""
    leader = target.leader()
    before = version(api.ok("GET", path))

    def write(n: int) -> tuple[float, float, Json]:
        sent = time.monotonic()
        status, result = api.call("POST", path, {"metadata": {"name": f"w-{before}-{n}"}})
        return sent, time.monotonic(), result if status == 201 else None

    # Independent writes: the API server sends some to the frozen member, whatever the store does.
    count = FAULT_SECONDS * WRITES_PER_SECOND
    with ThreadPoolExecutor(count) as pool:
        run([KUBE, "signal", leader, signal])
        start, futures = time.monotonic(), []
        for n in range(count):
            futures.append(pool.submit(write, n))
            time.sleep(1 / WRITES_PER_SECOND)
        if signal == "STOP":
            run([KUBE, "signal", leader, "CONT"])
    writes = [future.result() for future in futures]
    acknowledged = set(names([result for _, _, result in writes if result]))
    require(acknowledged, "no write succeeded")
    expect_equal("lost writes", acknowledged - set(names(api.ok("GET", path)["items"])), set())
    for event in api.watch(path, f"resourceVersion={before}"):
        acknowledged.discard(event["object"]["metadata"].get("name"))
        if not acknowledged:
            break
    expect_equal("writes without an event", acknowledged, set())
    successes = sorted(end for _, end, result in writes if result)
    return max(b - a for a, b in zip([start, *successes], successes)), max(end - sent for sent, end, _ in writes)


def measure_freezes(api: Api, path: str, target: Store) -> None:
    rounds = [write_through_fault(api, path, target, "STOP") for _ in range(FREEZES)]
    stall, slowest = (f"{statistics.median(it):.2f} s ({min(it):.2f} to {max(it):.2f})" for it in zip(*rounds))
    target.namespace.notes.append(f"{target.name}, leader frozen: no write for {stall}, slowest write {slowest}")


def store(namespace: Namespace) -> None:
    """Kubernetes moves from etcd to three Remora servers, and works on them, also after the leader's death."""
    cluster = namespace.cluster
    etcd, remora = Store(namespace, "etcd", "127.0.0.1"), Store(namespace, "remora", "127.0.0.2")
    api, base = Api(local(cluster.directory) / "proxy"), f"/api/v1/namespaces/{namespace.name}"
    proxy = [f"{cluster.tools}/kubectl", f"--kubeconfig={cluster.kubeconfig}", "proxy", f"--unix-socket={api.proxy}"]
    run([KUBE, "start", "proxy", *proxy])
    wait_for("the proxy", api.proxy.exists, True)
    pod = Client.start(namespace)
    pod.shell("touch /tmp/before")
    accounts = f"{base}/serviceaccounts"
    measure_freezes(api, accounts, etcd)

    start_remora(remora)
    before = api.ok("GET", accounts)["items"]
    run([KUBE, "signal", "kube-apiserver", "KILL"])
    run([KUBE, "run", local(cluster.binary), "import", "etcd", f"--from={etcd.url(1)}", f"--http-addr={remora.url(1)}"])
    for n in MEMBERS:
        run([KUBE, "signal", f"etcd-{n}", "KILL"])
    run([KUBE, "api", f"--etcd-servers={remora.endpoints()}", *workload.API_FLAGS])
    require(api.ok("GET", accounts)["items"] == before, "the import has changed objects")
    pod.shell("test -e /tmp/before")

    workload.check_all(api, base)
    measure_freezes(api, accounts, remora)
    stall, _ = write_through_fault(api, accounts, remora, "KILL")
    namespace.notes.append(f"remora, leader killed: no write for {stall:.2f} s")
    namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce-")
    app = ["sh", "-c", "trap exit TERM; sleep 86400 & wait"]
    namespace.kubectl("create", "deployment", "app", "--image=busybox:1", "--replicas=2", "--", *app)
    namespace.kubectl("rollout", "restart", "deployment/app")
    namespace.wait_for_rollout("deployment/app")
    namespace.kubectl("delete", "namespace", namespace.name)


def kubeadm(namespace: Namespace) -> None:
    """kubeadm's manifest of etcd passes its probes with the patch of docs/guides/kubernetes-store.md."""
    directory, manifests = namespace.directory, local(namespace.cluster.directory) / "manifests"
    container = {"name": "etcd", "image": namespace.cluster.image, "securityContext": {"runAsUser": 0}}
    namespace.write("etcd.json", {"spec": {"containers": [container]}})
    node = {"localAPIEndpoint": {"advertiseAddress": "10.244.0.1"}, "patches": {"directory": str(directory)}}
    settings = {
        "kubernetesVersion": "v1.34.0",
        "certificatesDir": str(directory / "pki"),
        "etcd": {"local": {"dataDir": str(directory / "data")}},
    }
    documents = [{"kind": "InitConfiguration", **node}, {"kind": "ClusterConfiguration", **settings}]
    config = directory / "config"
    config.write_text("\n---\n".join(json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **it}) for it in documents))
    command = namespace.cluster.command("kubeadm", "init", "phase", f"--config={config}")
    for name in ("etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client"):
        run([*command, "certs", name], env=namespace.environment())
    # A real run would write to the machine's /etc.
    environment = namespace.environment() | {"KUBEADM_INIT_DRYRUN_DIR": str(directory)}
    run([*command, "etcd", "local", "--dry-run"], env=environment)
    (manifests / "etcd.yaml").write_text(next(directory.rglob("etcd.yaml")).read_text())
    try:
        ready = ("get", "pod/etcd-node", "--namespace=kube-system", "--output=jsonpath={.status..ready}")
        wait_for("the static pod", lambda: namespace.kubectl(*ready), "true")
        client = directory / "pki/apiserver-etcd-client"
        tls = [f"--cacert={directory}/pki/etcd/ca.crt", f"--cert={client}.crt", f"--key={client}.key"]
        run([KUBE, "run", "etcdctl", "--endpoints=https://127.0.0.1:2379", *tls, "put", "a", "1"], env=environment)
    finally:
        (manifests / "etcd.yaml").unlink()
