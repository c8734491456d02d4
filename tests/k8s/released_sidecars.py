"""The scenario of an app whose sidecars are of an earlier release."""

import json

from k8s.commands import expect_equal, wait_for
from k8s.installation import install_commit
from k8s.namespace import Namespace
from k8s.release import Release
from k8s.sidecars import UPSTREAM, start_caller

COMMIT = "6c4e996"


def released_sidecars(namespace: Namespace) -> None:
    """A rolling update replaces sidecars of 6c4e996 by injected ones. `tests/upgrade/run 6c4e996` builds those."""
    release = Release(namespace)
    example = {"enabled": True, "image": "busybox:1", "replicas": 1}
    install_commit(release, COMMIT, replicas=1, sidecarExample=example)

    # A copy of that release's example, which the chart's upgrade leaves alone.
    pod = namespace.get("deployment", f"{release.fullname}-sidecar-example")["spec"]["template"]["spec"]
    labels = {"app": "web"}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    namespace.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
    namespace.wait_for_rollout("deployment/web")
    # Its old sidecar holds the feature level down until the end.
    client = start_caller(namespace, pod)
    release.upgrade(**release.image_values(), inject={"enabled": True}, sidecarExample={"enabled": False})

    namespace.kubectl("create", "serviceaccount", "web")
    old_pods = set(namespace.pods("app=web"))
    template = {
        "metadata": {"annotations": {"remora.io/services": "web:8080/hosts"}},
        "spec": {"serviceAccountName": "web", "initContainers": None},
    }
    with client.count_requests("replacing the sidecars", {"upstream": UPSTREAM}):
        namespace.kubectl("patch", "deployment", "web", "--type=merge", "-p", json.dumps({"spec": {"template": template}}))
        namespace.wait_for_rollout("deployment/web")
        wait_for("the old pods", lambda: len(old_pods & set(namespace.pods("app=web"))), 0)
    images = [new["spec"]["initContainers"][0]["image"] for new in namespace.get("pods", "--selector=app=web")["items"]]
    expect_equal("the sidecars' images", images, [namespace.cluster.image] * 2)
