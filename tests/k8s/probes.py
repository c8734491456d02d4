"""The scenario of a pod's readiness as its health in the catalog."""

import json
from contextlib import suppress

from harness.wait import Failure

from k8s.apps import (
    UPSTREAM,
    annotated_pod,
    deploy,
    get_pod,
    roll,
    start_caller,
    web_server,
)
from k8s.client import AGENT_PID, Client
from k8s.commands import expect_equal, wait_for
from k8s.namespace import Namespace
from k8s.release import Release
from k8s.teams import admit


def check_health(release: Release, pod: Client) -> None:
    """The port stays open, so only the probe's path can fail the check."""
    release.wait_for_instances("api", [pod])
    pod.shell("rm /tmp/up")
    wait_for("the health of an unready pod", lambda: release.health("api"), ["critical"])
    pod.shell("touch /tmp/up")
    release.wait_for_instances("api", [pod])


def deploy_database(namespace: Namespace) -> None:
    """One of its two checks fails by design."""
    services = [
        {"name": "db", "id": role, "tags": [role], "port": 8080, "check": {"http": f"http://127.0.0.1:8080/{path}"}}
        for role, path in (("primary", "up"), ("replica", "absent"))
    ]
    deploy(namespace, "db", {"config": json.dumps({"services": services})}, web_server(periodSeconds=1))


def check_image(namespace: Namespace) -> None:
    trial = "registry.example/remora:trial"
    pod = annotated_pod("trial", "upstreams", "web:9000")
    pod["metadata"]["annotations"]["remora.io/image"] = trial
    containers = json.loads(admit(namespace, pod))["spec"]["initContainers"]
    images = {container["name"]: container["image"] for container in containers}
    expect_equal("the injected images", images, {"remora": trial, "remora-wait": trial})


def kill_sidecar_without_servers(release: Release, pod: Client) -> None:
    release.scale(0)
    # The command may die with its container. The restart shows whether it has worked.
    with suppress(Failure):
        pod.shell(f"kill -KILL {AGENT_PID}")

    def observe() -> tuple[bool, bool, str]:
        sidecar = pod.init_status("remora")
        return sidecar["restartCount"] > 0, sidecar["ready"], pod.condition("Ready")["status"]

    wait_for("the sidecar's restart and readiness, and the pod's", observe, (True, True, "True"))


def probes(namespace: Namespace) -> None:
    """A pod's health is its readinessProbe. Its sidecar makes it no less ready, and an update fails no request."""
    release = Release(namespace)
    release.install(replicas=1, inject={"enabled": True})
    check_image(namespace)
    deploy(namespace, "api", {"services": "api"}, web_server(listen="$POD_IP:8080", periodSeconds=1))
    # Kubernetes' default timing. The app starts shortly before a probe, which leaves the sidecar the least time.
    deploy(namespace, "web", {"services": "web"}, web_server(start_seconds=8))
    deploy_database(namespace)
    caller = start_caller(namespace, "web")

    api = get_pod(namespace, "api")
    check_health(release, api)
    get_pod(namespace, "db")
    wait_for("the health of the roles", lambda: release.health("db"), ["critical", "passing"])
    get_pod(namespace, "web")
    with caller.count_requests("rolling one replica twice", {"upstream": UPSTREAM}):
        for _ in range(2):
            roll(namespace, "web")
    kill_sidecar_without_servers(release, api)
