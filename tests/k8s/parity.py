"""Sends the same calls through upstreams and through a Kubernetes Service, while the app is disrupted.

The rule: an upstream loses no call that the Service delivers.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from harness.wait import Failure, require

from k8s.apps import annotated_pod
from k8s.client import AGENT_PID, POD_SECURITY, Client, busybox
from k8s.commands import wait_for
from k8s.namespace import Json, Namespace
from k8s.release import Release

APP = Path(__file__).with_name("parity_app.sh")
CALLER = Path(__file__).with_name("parity_caller.sh")


@dataclass(frozen=True)
class App:
    namespace: Namespace
    replicas: int

    @property
    def name(self) -> str:
        return f"web-{self.replicas}"

    @property
    def caller(self) -> Client:
        return Client(self.namespace, f"caller-{self.replicas}")

    def create(self) -> None:
        self.namespace.kubectl("create", "serviceaccount", self.name)
        self.namespace.kubectl("create", "service", "clusterip", self.name, "--tcp=8080")
        self.deploy({"remora.io/services": f"{self.name}:8080/short"}, start_seconds=0)
        upstreams = [
            {"service": self.name, "listen": f"127.0.0.1:{port}", "protocol": protocol}
            for protocol, port in (("tcp", 9000), ("http", 9001))
        ]
        self.namespace.apply(annotated_pod(self.caller.pod, "config", json.dumps({"upstreams": upstreams})))

    def deploy(self, annotations: Mapping[str, str], start_seconds: int) -> None:
        # Kubernetes reads `$$` as an escaped `$`.
        container = busybox(APP.read_text().replace("$", "$$")) | {
            "env": [{"name": "START_SECONDS", "value": str(start_seconds)}],
            "readinessProbe": {"httpGet": {"path": "/short", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5},
            "resources": {"requests": {"cpu": "20m"}},
            "volumeMounts": [{"name": "state", "mountPath": "/state"}],
        }
        pod = {
            "serviceAccountName": self.name,
            "securityContext": POD_SECURITY,
            "shareProcessNamespace": True,
            "terminationGracePeriodSeconds": 60,
            "containers": [container],
            "volumes": [{"name": "state", "emptyDir": {}}],
        }
        labels = {"app": self.name}
        template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
        spec = {"replicas": self.replicas, "selector": {"matchLabels": labels}, "template": template}
        self.namespace.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": self.name}, "spec": spec})

    def pods(self) -> list[str]:
        return self.namespace.pods(f"app={self.name}")

    def wait_for_pods(self, count: int) -> None:
        """Waits until so many pods are ready, and all others are gone."""

        def list_readiness() -> list[bool]:
            return [is_ready(pod) for pod in self.namespace.get("pods", f"--selector=app={self.name}")["items"]]

        self.namespace.wait_for_rollout(f"deployment/{self.name}")
        wait_for(f"the pods of {self.name}", list_readiness, [True] * count)

    def start_calls(self) -> None:
        self.wait_for_pods(self.replicas)
        service = self.namespace.get("service", self.name)["spec"]["clusterIP"] + ":8080"
        for address in (service, "127.0.0.1:9000", "127.0.0.1:9001"):
            self.caller.wait_for_success(f"wget -qO- http://{address}/short")
        self.caller.start_loop(CALLER.read_text(), service)
        self.wait_for_rounds(10)

    def wait_for_rounds(self, count: int) -> None:
        def count_rounds() -> int:
            return int(self.caller.shell("grep ' short-.*-service' /tmp/log | wc -l"))

        end = count_rounds() + count
        wait_for(f"{count} rounds of calls", lambda: count_rounds() >= end, True)

    def finish_calls(self) -> list[str]:
        """Returns the log without the calls that a crashed app had accepted: chance decides which those are."""
        self.wait_for_pods(self.replicas)
        self.wait_for_rounds(10)
        self.caller.stop_loop()
        dropped: set[str] = set()
        for pod in self.pods():
            dropped.update(Client(self.namespace, pod).shell("cat /state/dropped; : > /state/dropped").split())
        return [line for line in self.caller.read_log() if line.split()[1] not in dropped]


def is_ready(pod: Json) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def roll(app: App) -> None:
    app.namespace.kubectl("rollout", "restart", f"deployment/{app.name}")


def roll_to_slow_start(app: App) -> None:
    """The check has the default interval, so the app's own probe passes first."""
    service = {"name": app.name, "port": 8080, "check": {"http": "http://127.0.0.1:8080/short"}}
    app.deploy({"remora.io/config": json.dumps({"services": [service]})}, start_seconds=30)


def scale(app: App) -> None:
    app.namespace.kubectl("scale", f"deployment/{app.name}", f"--replicas={app.replicas + 1}")
    app.wait_for_pods(app.replicas + 1)
    app.wait_for_rounds(20)
    app.namespace.kubectl("scale", f"deployment/{app.name}", f"--replicas={app.replicas}")


def evict(app: App) -> None:
    pod = app.pods()[0]
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{app.namespace.name}/pods/{pod}/eviction"
    app.namespace.kubectl("create", f"--raw={path}", "--filename=-", stdin=json.dumps(eviction))


def restart_container(app: App, statuses: str, command: str) -> None:
    pod = app.pods()[0]

    def count_restarts() -> int:
        return int(app.namespace.get("pod", pod)["status"][statuses][0]["restartCount"])

    before = count_restarts()
    # The command may die with its container. The restart shows whether it has worked.
    with suppress(Failure):
        Client(app.namespace, pod).shell(command)
    wait_for("the container's restart", lambda: count_restarts() > before, True)


def kill_app(app: App) -> None:
    restart_container(app, "containerStatuses", "kill -USR1 $(cat /state/pid)")


def restart_sidecar(app: App) -> None:
    restart_container(app, "initContainerStatuses", f"kill {AGENT_PID}")


def stop_servers(apps: Sequence[App]) -> None:
    release = Release(apps[0].namespace)
    release.scale(0)
    # Several times the sidecars' presence TTL, both without the servers and after their return.
    apps[0].wait_for_rounds(60)
    release.scale(1)
    release.wait_until_ready()
    apps[0].wait_for_rounds(60)


Disruption = Callable[[Sequence[App]], None]


def for_each(action: Callable[[App], None]) -> Disruption:
    def run_all(apps: Sequence[App]) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(action, apps))

    return run_all


DISRUPTIONS: dict[str, Disruption] = {
    "kill the app": for_each(kill_app),
    "restart the sidecar": for_each(restart_sidecar),
    "evict": for_each(evict),
    "stop the servers": stop_servers,
    "scale": for_each(scale),
    "roll": for_each(roll),
    "roll to a slow start": for_each(roll_to_slow_start),
}


def compare_calls(log: Sequence[str]) -> tuple[str, list[str]]:
    """Returns a summary, and the lines of the calls that only an upstream has lost."""
    calls = {line.split()[1]: line for line in log}
    through_service = [call for call in calls if call.endswith("-service")]
    delivered = {call.removesuffix("-service") for call in through_service if calls[call].startswith("ok ")}
    require({call.partition("-")[0] for call in delivered} == {"short", "slow", "stream"}, "the Service is broken")
    lost = [line for call, line in calls.items() if line.startswith("failed ") and call.rpartition("-")[0] in delivered]
    return f"the Service delivered {len(delivered)} of {len(through_service)}, the upstreams lost {len(lost)}", lost


def run_table(namespace: Namespace, replicas: Sequence[int], disruptions: Sequence[str]) -> None:
    Release(namespace).install(replicas=1, inject={"enabled": True})
    apps = [App(namespace, count) for count in replicas]
    for_each(App.create)(apps)
    losses: list[str] = []
    for name in disruptions:
        for_each(App.start_calls)(apps)
        DISRUPTIONS[name](apps)
        with ThreadPoolExecutor() as pool:
            logs = list(pool.map(App.finish_calls, apps))
        for app, log in zip(apps, logs):
            summary, lost = compare_calls(log)
            namespace.notes.append(f"{name}, {app.name}: {summary}")
            losses += [f"{name}, {app.name}: {line}" for line in lost[:20]]
    require(not losses, "\n".join(["upstreams lost calls that the Service delivered:", *losses]))


def parity(namespace: Namespace) -> None:
    """Upstreams lose no call that the Kubernetes Service delivers, whatever happens to pods and servers."""
    run_table(namespace, (1, 3), list(DISRUPTIONS))


def sample(namespace: Namespace) -> None:
    """The row that needs both a prompt first check and the draining of open requests."""
    run_table(namespace, (1,), ["roll to a slow start"])
