"""A scenario's own namespace, with kubectl and helm for it."""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from harness.wait import Failure

from k8s.cluster import Cluster
from k8s.commands import TIMEOUT, run

Json = Any


@dataclass(frozen=True)
class Namespace:
    cluster: Cluster
    name: str
    # For temporary files.
    directory: Path
    # What the scenario reports beside its result, such as request counts.
    notes: list[str] = field(default_factory=list)

    def environment(self) -> dict[str, str]:
        """Returns an environment in which kubectl and helm reach only this cluster, and default to this namespace."""
        # Variables such as HELM_KUBECONTEXT and HELM_KUBEAPISERVER would override the kubeconfig.
        overrides = ("HELM_", "KUBECONFIG", "KUBERNETES_", "KUBECTL_", "REMORA_", "CONSUL_")
        return {name: value for name, value in os.environ.items() if not name.startswith(overrides)} | {
            "KUBECONFIG": str(self.directory / "kubeconfig"),
            "KUBECACHEDIR": str(self.directory / "cache"),
            "KUBERC": "off",
            "PATH": f"{self.cluster.tools}:{os.environ['PATH']}",
        }

    def write_kubeconfig(self) -> None:
        view = ["config", "view", "--minify", "--flatten", "--output=json"]
        config = json.loads(self.kubectl(f"--kubeconfig={self.cluster.kubeconfig}", *view))
        config["contexts"][0]["context"]["namespace"] = self.name
        self.write("kubeconfig", config)

    def create(self) -> None:
        """Creates the namespace. It admits only pods that pass Pod Security `restricted`."""
        self.write_kubeconfig()
        if self.name != "default":
            self.kubectl("create", "namespace", self.name)
        self.kubectl("label", "--overwrite", "namespace", self.name, "pod-security.kubernetes.io/enforce=restricted")
        self.kubectl("wait", "--for=create", "serviceaccount/default", f"--timeout={TIMEOUT}s")

    def apps_name(self) -> str:
        """Returns the name of a second namespace, which the guide creates for injected apps."""
        return "team-a" if self.name == "default" else f"{self.name}-a"

    def for_apps(self) -> "Namespace":
        """Returns that second namespace, without creating it."""
        apps = replace(self, name=self.apps_name(), directory=self.directory / "apps")
        apps.directory.mkdir()
        apps.write_kubeconfig()
        return apps

    def delete(self) -> None:
        self.kubectl("delete", "namespace", self.apps_name(), "--ignore-not-found", "--wait=false")
        # The admission policies are in no namespace.
        if self.kubectl("get", "validatingadmissionpolicy", f"remora-remora.{self.name}", "--ignore-not-found"):
            self.helm("uninstall", "remora", "--ignore-not-found")
        if self.name == "default":
            self.kubectl("delete", "deployments,statefulsets,cronjobs,jobs,pods", "--all", "--wait=false")
        else:
            self.kubectl("delete", "namespace", self.name, "--wait=false")

    def write(self, name: str, content: Json) -> Path:
        path = self.directory / name
        path.write_text(json.dumps(content))
        return path

    def kubectl(self, *arguments: str | Path, stdin: str = "") -> str:
        return run(self.cluster.command("kubectl", *arguments), stdin=stdin, env=self.environment())

    def helm(self, *arguments: str | Path) -> str:
        return run(self.cluster.command("helm", *arguments), env=self.environment())

    def get(self, *arguments: str) -> Json:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def apply(self, manifest: Mapping[str, Json]) -> None:
        self.kubectl("apply", "--filename=-", stdin=json.dumps(manifest))

    def pods(self, selector: str) -> list[str]:
        """Returns the names of the pods, terminating ones included."""
        return sorted(pod["metadata"]["name"] for pod in self.get("pods", f"--selector={selector}")["items"])

    def wait_for_rollout(self, workload: str) -> None:
        self.kubectl("rollout", "status", workload, f"--timeout={TIMEOUT}s")

    def describe(self) -> str:
        """Returns the pods, warnings and last log lines, to explain a failure."""
        parts = []
        with suppress(Failure):
            parts.append(self.kubectl("get", "pods", "--output=wide"))
            parts.append(self.kubectl("get", "events", "--field-selector=type=Warning"))
            for pod in self.pods(""):
                with suppress(Failure):
                    parts.append(self.kubectl("logs", pod, "--all-containers", "--prefix", "--tail=25"))
        return "\n".join(parts)
