"""The scenario of sidecars that an annotation injects, and that join by service account."""

from harness.wait import require

from k8s import requests
from k8s.apps import annotated_pod
from k8s.client import Client, busybox
from k8s.commands import expect_equal, expect_failure, wait_for
from k8s.namespace import Json, Namespace
from k8s.page import run_page
from k8s.release import Release

UPSTREAM = requests.http("http://127.0.0.1:9000/motd")


def expect_refusal(apps: Namespace, annotation: str, value: str, reason: str, **spec: Json) -> None:
    apps.apply(annotated_pod(annotation, annotation, value, **spec))
    wait_for(reason, lambda: reason in apps.kubectl("logs", annotation, "-c", "remora"), True)
    expect_equal("the phase of a refused pod", apps.get("pod", annotation)["status"]["phase"], "Pending")
    apps.kubectl("delete", "pod", annotation)


def inject(namespace: Namespace) -> None:
    """One annotation gives an app registration, an upstream and a file. Updates fail no request."""
    run_page(namespace, "Install", "Write keys to files")
    release = Release(namespace)
    apps = namespace.for_apps()
    apps.kubectl("label", "namespace", apps.name, "pod-security.kubernetes.io/enforce=restricted")
    expect_equal("the Secrets of the app's namespace", apps.get("secrets")["items"], [])

    apps.apply(annotated_pod("client", "upstreams", "api:9000", initContainers=[busybox(UPSTREAM) | {"name": "init"}]))
    client = Client(apps, "client")
    release.remora("kv", "put", "api/motd", "changed")
    client.wait_for_success(f"{UPSTREAM} | grep changed")
    expect_equal("restarts", client.init_status("init")["restartCount"], 0)

    old_pods, old_servers = set(apps.pods("app=api")), set(release.pods().values())
    with client.count_requests("rolling the servers and the app", {"upstream": UPSTREAM}):
        apps.kubectl("rollout", "restart", "deployment/api")
        release.upgrade(config={"dns": {"only_passing": True}})
        apps.wait_for_rollout("deployment/api")
        wait_for("the old pods", lambda: len(old_pods & set(apps.pods("app=api"))), 0)
    require(old_servers.isdisjoint(release.pods().values()), "not all servers were replaced")

    expect_refusal(apps, "services", "api:8080", f"to the service account {apps.name}/default")
    expect_refusal(apps, "config", "files: [{key: api/motd, file: /run/remora/motd}]", "api/motd")
    own_mount = busybox("test ! -e /run/remora") | {"volumeMounts": [{"name": "remora-files", "mountPath": "/conf"}]}
    volumes = [{"name": "remora-files", "emptyDir": {}}]
    apps.apply(annotated_pod("job", "upstreams", "api:9000", containers=[own_mount], volumes=volumes, restartPolicy="Never"))
    wait_for("a pod with its own volume", lambda: apps.get("pod", "job")["status"]["phase"], "Succeeded")
    apps.kubectl("label", "namespace", apps.name, "pod-security.kubernetes.io/enforce-")
    on_host = annotated_pod("host", "upstreams", "api:9000", hostNetwork=True)
    expect_failure("a pod with hostNetwork", lambda: apps.apply(on_host), "injects no sidecar")
