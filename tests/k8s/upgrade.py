"""The scenario of an upgrade from the last chart and binary whose sidecars had probes."""

from contextlib import ExitStack

from k8s.apps import UPSTREAM, deploy, get_pod, roll, start_caller, web_server
from k8s.commands import expect_equal, wait_for
from k8s.installation import install_commit
from k8s.names import is_warned
from k8s.namespace import Namespace
from k8s.release import CHART, Release

COMMIT = "d08585b"


def upgrade(namespace: Namespace) -> None:
    """An upgrade from d08585b keeps the names and fails no request. `tests/upgrade/run d08585b` builds that binary."""
    release, apps = Release(namespace), namespace.for_apps()
    both = (namespace, apps)
    apps.create()
    install_commit(release, COMMIT, inject={"enabled": True}, sidecar={"namespaces": [namespace.name, apps.name]})
    for own in both:
        deploy(own, "web", {"services": "web:8080/up"}, web_server(periodSeconds=1))
    callers = [start_caller(own, "web") for own in both]
    release.wait_for_instances("web", [get_pod(own, "web") for own in both])

    with ExitStack() as counting:
        for caller in callers:
            counting.enter_context(caller.count_requests(f"from {caller.namespace.name}", {"upstream": UPSTREAM}))
        release.deploy("upgrade", CHART, release.image_values(), "--reuse-values")
        release.wait_for_voters(3)
        pods = [roll(own, "web") for own in both]

    for own in both:
        images = {container["image"] for container in own.get("pod", *own.pods("app=web"))["spec"]["initContainers"]}
        expect_equal("the sidecar's image", images, {namespace.cluster.image})
    release.wait_for_instances("web", pods)
    wait_for("the warning", lambda: is_warned(release), True)
