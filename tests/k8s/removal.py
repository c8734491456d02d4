"""The scenario of removed agents, which Kubernetes restarts with a valid join token."""

from k8s.commands import expect_equal, wait_for
from k8s.namespace import Namespace
from k8s.page import run_page
from k8s.release import Release
from k8s.sidecars import SECTION


def wait_for_refusal(namespace: Namespace, pod: str) -> None:
    wait_for(f"the refusal of {pod}", lambda: "revoke --undo" in namespace.kubectl("logs", pod, "-c", "remora"), True)


def removed(namespace: Namespace) -> None:
    """A removed server and a revoked sidecar stay out when they restart, and return after `revoke --undo`."""
    release = Release(namespace)
    release.install()
    release.wait_for_voters(3)
    run_page(namespace, SECTION)
    web = namespace.get("deployment", "web")["spec"]["template"]["spec"]
    # A pod that returns under its name, as that of a StatefulSet does.
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-0"}, "spec": web}
    namespace.apply(pod)
    namespace.kubectl("delete", "deployment", "web")
    server, sidecar = f"{release.fullname}-2", f"web-0.{namespace.name}"
    wait_for("the sidecar's instance", lambda: sidecar in release.remora("lookup", "web"), True)

    release.remora("servers", "remove", server)
    wait_for_refusal(namespace, server)
    release.remora("revoke", sidecar, "--keep-token")
    namespace.kubectl("delete", "pod", server, "web-0")
    namespace.apply(pod)
    wait_for_refusal(namespace, server)
    wait_for_refusal(namespace, "web-0")
    members = {member["name"] for member in release.remora_json("members") if not member["left"]}
    expect_equal("removed agents among the members", members & {server, sidecar}, set())
    expect_equal("the phase of the revoked pod", namespace.get("pod", "web-0")["status"]["phase"], "Pending")

    for name in (server, sidecar):
        release.remora("revoke", "--undo", name)
    release.wait_for_voters(3)
    wait_for("the sidecar's return", lambda: sidecar in release.remora("lookup", "web"), True)
