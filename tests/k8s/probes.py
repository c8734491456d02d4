"""The scenario of a pod's readiness as its health in the catalog."""

import json
from contextlib import suppress

from harness.wait import Failure, wait_until

from k8s.apps import (
    UPSTREAM,
    annotated_pod,
    deploy,
    get_pod,
    roll,
    start_caller,
    web_server,
)
from k8s.client import AGENT_PID, Client, busybox
from k8s.commands import TIMEOUT, expect_equal, wait_for
from k8s.namespace import Json, Namespace
from k8s.release import Release
from k8s.teams import admit

EXEC_PROBE = {"readinessProbe": {"exec": {"command": ["test", "-e", "/tmp/up"]}, "periodSeconds": 1}}


def wait_for_check(release: Release, service: str, output: str) -> None:
    """Waits until the service's only check is the pod's readiness, and fails with this output."""

    def list_checks() -> list[tuple[str, str, str]]:
        return [(check["Name"], check["Status"], check["Output"]) for check in release.read_health(f"checks/{service}")]

    wait_for(f"the checks of {service}", list_checks, [("Kubernetes readiness", "critical", output)])


def read_annotation(pod: Client) -> str:
    return str(pod.namespace.get("pod", pod.pod)["metadata"]["annotations"].get("remora.io/readiness"))


def check_edit(pod: Client, edit: str, expected: str) -> None:
    """An update of the pod cannot change the annotation."""
    pod.namespace.kubectl("annotate", "--overwrite", "pod", pod.pod, edit)
    expect_equal(f"the annotation after {edit}", read_annotation(pod), expected)


def check_health(release: Release, service: str, pod: Client, container: str = "app") -> None:
    """Fails a container's probe, and lets it pass again. The service's port stays open."""
    release.wait_for_instances(service, [pod])
    pod.namespace.kubectl("exec", pod.pod, "-c", container, "--", "rm", "/tmp/up")
    wait_for_check(release, service, f"not ready: {container}")
    check_edit(pod, "remora.io/readiness=ready", f"not ready: {container}")
    pod.namespace.kubectl("exec", pod.pod, "-c", container, "--", "touch", "/tmp/up")
    release.wait_for_instances(service, [pod])
    check_edit(pod, "remora.io/readiness-", "ready")


def check_initial_delay(release: Release, pod: Client) -> None:
    """After a crash, the app gets no calls during initialDelaySeconds, although its probe would pass."""
    release.wait_for_instances("slow", [pod])
    # The command may die with its container. The restart shows whether it has worked.
    with suppress(Failure):
        pod.shell("kill $(pidof httpd)")
    wait_for("the app's restart", lambda: pod.status()["containerStatuses"][0]["restartCount"], 1)
    pod.wait_for_success("wget -qO- 127.0.0.1:8080/up")
    health_while_unready = []

    def is_ready() -> bool:
        # In this order: a pod that is still unready was so when its health was read.
        health = release.health("slow")
        if pod.condition("Ready")["status"] == "True":
            return True
        health_while_unready.append(health)
        return False

    wait_until("the end of the initial delay", is_ready, TIMEOUT, interval=1)
    # The first ones may be from before the catalog has heard of the crash.
    expect_equal("the last health during the initial delay", health_while_unready[-1:], [["critical"]])
    release.wait_for_instances("slow", [pod])


def check_whole_pod(release: Release) -> None:
    """A readiness gate, another container and a native sidecar each count, although the app has no probe."""
    namespace, gate = release.namespace, "example.com/gate"
    app = web_server()
    del app["readinessProbe"]
    helper = busybox("touch /tmp/up; sleep 86400 & wait") | EXEC_PROBE
    spec: Json = {
        "serviceAccountName": "shop",
        "containers": [app, helper | {"name": "cache"}],
        "initContainers": [helper | {"name": "proxy", "restartPolicy": "Always"}],
        "readinessGates": [{"conditionType": gate}],
    }
    namespace.kubectl("create", "serviceaccount", "shop")
    namespace.apply(annotated_pod("shop", "services", "shop", **spec))
    wait_for_check(release, "shop", f"not ready: {gate}")
    patch = json.dumps({"status": {"conditions": [{"type": gate, "status": "True"}]}})
    namespace.kubectl("patch", "pod", "shop", "--subresource=status", "--patch", patch)
    for container in ("cache", "proxy"):
        check_health(release, "shop", Client(namespace, "shop"), container)


def check_injected_file(namespace: Namespace) -> None:
    """Only a pod that can be unready while it runs gets the file, and never with the verdict of a copied pod."""
    app = busybox("")
    startup_probe = {"startupProbe": EXEC_PROBE["readinessProbe"]}
    specs: list[tuple[Json, bool]] = [
        ({}, False),
        ({"containers": [app | startup_probe]}, True),
        ({"initContainers": [app | EXEC_PROBE | {"name": "proxy", "restartPolicy": "Always"}]}, True),
        ({"readinessGates": [{"conditionType": "example.com/gate"}]}, True),
    ]
    for spec, expected in specs:
        pod = annotated_pod("copy", "services", "web:8080", **spec)
        pod["metadata"]["annotations"]["remora.io/readiness"] = "ready"
        admitted = json.loads(admit(namespace, pod))
        variables = [variable["name"] for variable in admitted["spec"]["initContainers"][0]["env"]]
        expect_equal(f"the file of {spec}", "REMORA_READINESS_FILE" in variables, expected)
        is_reset = admitted["metadata"]["annotations"]["remora.io/readiness"] != "ready"
        expect_equal(f"the reset of the annotation of {spec}", is_reset, expected)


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


def check_uninstalled(release: Release, pod: Client) -> None:
    """The pod outlasts the release, and its sidecar may join the next one."""
    release.uninstall()
    pod.shell("rm /tmp/up")
    wait_for("the readiness without a release", lambda: read_annotation(pod), "not ready: app")


def probes(namespace: Namespace) -> None:
    """A pod's health is its readiness. Its sidecar makes it no less ready, and an update fails no request."""
    release = Release(namespace)
    release.install(replicas=1, inject={"enabled": True})
    check_image(namespace)
    check_injected_file(namespace)
    deploy(namespace, "api", {"services": "api"}, web_server() | EXEC_PROBE)
    deploy(namespace, "slow", {"services": "slow"}, web_server(initialDelaySeconds=30, periodSeconds=1))
    # Kubernetes' default timing. It stops the old pod before the catalog has the new one as healthy.
    deploy(namespace, "web", {"services": "web"}, web_server(start_seconds=8))
    # Without a probe, the sidecar checks the port. It must do so at the pod's address.
    plain = web_server(listen="$POD_IP:8080")
    del plain["readinessProbe"]
    deploy(namespace, "plain", {"services": "plain"}, plain)
    deploy_database(namespace)
    caller = start_caller(namespace, "web")

    api = get_pod(namespace, "api")
    check_health(release, "api", api)
    check_whole_pod(release)
    check_initial_delay(release, get_pod(namespace, "slow"))
    get_pod(namespace, "plain")
    wait_for("the health of a pod without probes", lambda: release.health("plain"), ["passing"])
    get_pod(namespace, "db")
    wait_for("the health of the roles", lambda: release.health("db"), ["critical", "passing"])
    get_pod(namespace, "web")
    with caller.count_requests("rolling one replica twice", {"upstream": UPSTREAM}):
        for _ in range(2):
            roll(namespace, "web")
    kill_sidecar_without_servers(release, api)
    check_uninstalled(release, api)
