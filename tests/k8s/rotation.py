"""The scenario in which the agents' CA is rotated."""

from harness.wait import require

from k8s import requests
from k8s.apps import UPSTREAM, deploy, get_pod, roll, start_caller, web_server
from k8s.client import Client
from k8s.commands import expect_equal, wait_for
from k8s.namespace import Namespace
from k8s.page import run_page
from k8s.release import Release


def login_root(pod: Client) -> str:
    """Returns the digest by which a pod's sidecar verifies the servers, unless it refers to a ConfigMap."""
    containers = pod.namespace.get("pod", pod.pod)["spec"]["initContainers"]
    variables = next(container["env"] for container in containers if container["name"] == "remora")
    return next(str(variable.get("value")) for variable in variables if variable["name"] == "LOGIN_ROOT")


def through_sidecar(release: Release) -> dict[str, str]:
    token = release.secret("management-token")
    return {
        "upstream": UPSTREAM,
        "sidecar-dns": "nslookup -type=a -retry=1 -timeout=20 -port=8600 web.service.remora. 127.0.0.1 | grep ^Name:",
        "sidecar-put": requests.http("http://127.0.0.1:8500/v3/kv/put", token=token, body=requests.PUT),
    }


def rotation(namespace: Namespace) -> None:
    """The agents' CA is rotated as printed, and no request fails. New pods and a restarted server join."""
    release = Release(namespace)
    release.install(inject={"enabled": True}, sidecar={"namespaces": [namespace.name]})
    release.wait_for_voters(3)
    deploy(namespace, "web", {"services": "web"}, web_server(periodSeconds=1))
    release.wait_for_instances("web", [get_pod(namespace, "web")])
    caller = start_caller(namespace, "web")
    old_root, servers = release.remora_json("agent-ca", "status")["root"], release.pods()

    with caller.count_requests("rotating the CA", requests.all_kinds(release) | through_sidecar(release)):
        run_page(namespace, "Rotate the agents' CA")
    ca = release.remora_json("agent-ca", "status")
    require(ca["root"] != old_root and ca["next_root"] is None, f"the rotation is not finished: {ca}")
    expect_equal("the servers' pods", release.pods(), servers)
    expect_equal("the sidecar's restarts", caller.init_status("remora")["restartCount"], 0)

    # The API server takes a moment to apply a changed policy.
    wait_for("the new root in a new pod", lambda: login_root(roll(namespace, "web")), ca["root"])
    release.wait_for_instances("web", [get_pod(namespace, "web")])

    namespace.kubectl("delete", "pod", f"{release.fullname}-1")
    release.wait_until_ready()
    release.wait_for_voters(3)
    release.remora("kv", "put", "color", "blue", server=1)

    # Without the guide's last command, pods keep the digest from before the rotation.
    release.upgrade(sidecar={"root": ""})
    wait_for("the former digest in a new pod", lambda: login_root(roll(namespace, "web")) != ca["root"], True)
    release.wait_for_instances("web", [get_pod(namespace, "web")])
    caller.wait_for_success(UPSTREAM)
    release.wait_until_healthy()
