"""A Helm release of the chart, and its servers."""

import base64
import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from k8s.client import Client
from k8s.commands import ROOT, TIMEOUT, wait_for
from k8s.namespace import Json, Namespace

CHART = ROOT / "charts/remora"


@dataclass(frozen=True)
class Release:
    namespace: Namespace
    # The names of docs/guides/kubernetes.md.
    name: str = "remora"
    fullname: str = "remora-remora"

    def image_values(self) -> dict[str, Json]:
        repository, _, tag = self.namespace.cluster.image.rpartition(":")
        return {"image": {"repository": repository, "tag": tag}}

    def install(self, *, chart: Path = CHART, **values: Json) -> None:
        self.deploy("install", chart, self.image_values() | values)

    def upgrade(self, **values: Json) -> None:
        self.deploy("upgrade", CHART, values, "--reset-then-reuse-values")

    def deploy(self, verb: str, chart: Path, values: Json, *flags: str) -> None:
        file = self.namespace.write("values.json", values)
        self.namespace.helm(verb, self.name, chart, *flags, f"--values={file}", f"--timeout={TIMEOUT}s")
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        self.namespace.wait_for_rollout(f"statefulset/{self.fullname}")

    def uninstall(self) -> None:
        self.namespace.helm("uninstall", self.name)
        wait_for("the servers' pods", lambda: len(self.pods()), 0)

    def scale(self, replicas: int) -> None:
        """Changes the number of pods without Helm, so that the voters stay as they are."""
        self.namespace.kubectl("scale", f"statefulset/{self.fullname}", f"--replicas={replicas}")
        wait_for("the number of pods", lambda: len(self.pods()), replicas)

    def pods(self) -> dict[str, str]:
        """Returns the uid of each server's pod, by name."""
        pods = [pod["metadata"] for pod in self.namespace.get("pods")["items"]]
        return {pod["name"]: pod["uid"] for pod in pods if pod["name"].removeprefix(f"{self.fullname}-").isdigit()}

    def secret(self, suffix: str, key: str = "token") -> str:
        data = self.namespace.get("secret", f"{self.fullname}-{suffix}")["data"]
        return base64.b64decode(data[key]).decode().strip()

    def remora(self, *arguments: str, server: int = 0) -> str:
        """Runs the command line in a server's pod, which has the management token."""
        return self.namespace.kubectl("exec", f"{self.fullname}-{server}", "-c", "remora", "--", "/remora", *arguments)

    def remora_json(self, *arguments: str) -> Json:
        return json.loads(self.remora(*arguments, "--json"))

    def read_health(self, path: str) -> Json:
        proxy = f"/api/v1/namespaces/{self.namespace.name}/services/{self.fullname}:http/proxy"
        return json.loads(self.namespace.kubectl("get", f"--raw={proxy}/v1/health/{path}"))

    def health(self, service: str) -> list[str]:
        """Returns the sorted statuses of a service's own checks."""
        return sorted(check["Status"] for check in self.read_health(f"checks/{service}"))

    def wait_for_instances(self, service: str, pods: Sequence[Client]) -> None:
        """Waits until these pods are the only healthy instances."""

        def list_addresses() -> list[str]:
            entries = self.read_health(f"service/{service}?passing")
            return sorted(entry["Service"]["Address"] or entry["Node"]["Address"] for entry in entries)

        wait_for(f"the instances of {service}", list_addresses, sorted(pod.address() for pod in pods))

    def back_up(self, job: str) -> None:
        """Runs the backup CronJob now."""
        self.namespace.kubectl("create", "job", job, f"--from=cronjob/{self.fullname}-backup")
        self.namespace.kubectl("wait", "--for=condition=Complete", f"job/{job}", f"--timeout={TIMEOUT}s")

    def wait_for_voters(self, count: int) -> None:
        """Waits until the first `count` pods are the only servers, and all of them vote."""

        def observe() -> dict[str, bool]:
            servers = self.remora_json("servers")["servers"]
            return {server["name"]: server["alive"] and server["raft"] in ("leader", "voter") for server in servers}

        wait_for("the voters", observe, {f"{self.fullname}-{n}": True for n in range(count)})

    def wait_until_healthy(self) -> None:
        """Waits until `remora status` reports no problem, apart from the listeners without TLS."""

        def list_problems() -> str:
            problems = self.remora_json("status")["board"]
            return "; ".join(problem["text"] for problem in problems if "/insecure/" not in problem["subject"])

        wait_for("the problems in `remora status`", list_problems, "")

    def wait_for_key(self, key: str, value: str) -> None:
        wait_for(f"the key {key}", lambda: self.remora("kv", "get", key), value)
