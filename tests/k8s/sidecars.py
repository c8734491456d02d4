"""Scenarios about the sidecar of docs/guides/kubernetes.md."""

import copy
import json

from k8s import requests
from k8s.client import Client
from k8s.commands import expect_equal, expect_failure, wait_for
from k8s.namespace import Json, Namespace
from k8s.page import run_page
from k8s.release import Release

SECTION = "Add the sidecar to an app"
UPSTREAM = requests.http("http://127.0.0.1:9000/hosts")


def start_web(namespace: Namespace) -> tuple[Release, Json]:
    """Starts a server and the documented app. Returns the release and the spec of the app's pods."""
    release = Release(namespace)
    release.install(replicas=1)
    run_page(namespace, SECTION)
    return release, namespace.get("deployment", "web")["spec"]["template"]["spec"]


def start_caller(namespace: Namespace, web: Json) -> Client:
    """Starts a client whose sidecar has an upstream to the app, in place of the service."""
    sidecar = copy.deepcopy(web["initContainers"][0])
    sidecar["args"] = [argument for argument in sidecar["args"] if not argument.startswith("--service")]
    sidecar["args"].append("--upstream=web:9000")
    return Client.start(namespace, sidecars=[sidecar])


def patch_web(namespace: Namespace, spec: Json) -> None:
    namespace.kubectl("patch", "deployment", "web", "--patch", json.dumps({"spec": {"template": {"spec": spec}}}))


def rolling_app(namespace: Namespace) -> None:
    """An update to a slow-starting app fails no request, and leaves no member or warning behind."""
    release, web = start_web(namespace)
    client = start_caller(namespace, web)
    old_pods = set(namespace.pods("app=web"))
    # Longer than the old pods take to stop, so they must be kept until the new ones serve.
    slow = ["sh", "-c", "sleep 8; " + web["containers"][0]["command"][-1]]
    # Unlike an upstream, a client of DNS does not try another instance.
    direct = (
        "address=$(nslookup -type=a -port=8600 web.service.remora. 127.0.0.1 | awk '/^Address: / { print $2; exit }')"
        ' && wget -q -O- "http://$address:8080/hosts"'
    )
    with client.count_requests("rolling the app", {"upstream": UPSTREAM, "dns": direct}):
        patch_web(namespace, {"containers": [{"name": "app", "command": slow}]})
        namespace.wait_for_rollout("deployment/web")
        wait_for("the old pods", lambda: len(old_pods & set(namespace.pods("app=web"))), 0)

    def get_members() -> set[str]:
        return {member["name"] for member in release.remora_json("members") if not member["left"]}

    sidecars = {f"{pod}.{namespace.name}" for pod in [*namespace.pods("app=web"), client.pod]}
    wait_for("the members", get_members, sidecars | {f"{release.fullname}-0"})
    release.wait_until_healthy()
    expect_equal("failed hooks", namespace.get("events", "--field-selector=reason=FailedPreStopHook")["items"], [])


def defaults(namespace: Namespace) -> None:
    """Other pods cannot reach a sidecar's API, and an app whose agent cannot join replaces no pod."""
    _, web = start_web(namespace)
    client = start_caller(namespace, web)
    good_pods = namespace.pods("app=web")
    address = namespace.get("pod", good_pods[0])["status"]["podIP"]
    client.shell(requests.http(f"http://{address}:8080/hosts"))
    api = requests.http(f"http://{address}:8500/livez")
    expect_failure("a request to another pod's agent", lambda: client.shell(api), "refused")

    def is_held_back() -> bool:
        new_pods = [Client(namespace, pod) for pod in namespace.pods("app=web") if pod not in good_pods]
        waiting = [pod for pod in new_pods if "running" in pod.init_status("remora-wait").get("state", {})]
        return any("WARN" in namespace.kubectl("logs", pod.pod, "-c", "remora") for pod in waiting)

    # The Service has no port 8300.
    join = {"name": "REMORA_JOIN", "value": "remora-remora:8300"}
    with client.count_requests("an update that cannot join", {"upstream": UPSTREAM}):
        patch_web(namespace, {"initContainers": [{"name": "remora", "env": [join]}]})
        wait_for("a new pod that waits for its failing agent", is_held_back, True)
    pods = namespace.get("pods", "--selector=app=web")["items"]
    running = [pod["metadata"]["name"] for pod in pods if pod["status"]["phase"] == "Running"]
    expect_equal("the pods whose app runs", sorted(running), good_pods)
