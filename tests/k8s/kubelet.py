"""The scenario of a restart of the kubelet. It needs the local cluster."""

import json

from k8s.apps import deploy, get_pod, web_server
from k8s.client import Client
from k8s.cluster import KUBE, local
from k8s.commands import expect_equal, run, wait_for
from k8s.namespace import Namespace
from k8s.probes import EXEC_PROBE, check_health
from k8s.release import Release


def wait_for_kubelet(pod: Client) -> None:
    """Changes the pod's spec, and waits until the running kubelet has reported a status for that."""
    patch = json.dumps({"spec": {"activeDeadlineSeconds": 86400}})
    pod.namespace.kubectl("patch", "pod", pod.pod, "--patch", patch)
    generation = pod.namespace.get("pod", pod.pod)["metadata"]["generation"]
    wait_for(f"the status of {pod.pod}", lambda: pod.status().get("observedGeneration"), generation)


def kubelet(namespace: Namespace) -> None:
    """A restart of the kubelet leaves a pod with a sidecar ready, like its twin without one. Health still follows probes."""
    local(namespace.cluster.directory)
    release = Release(namespace)
    release.install(replicas=1, inject={"enabled": True})
    deploy(namespace, "api", {"services": "api"}, web_server() | EXEC_PROBE)
    # A restarted kubelet reports a container with a probe as unready, which would hide the sidecar's effect.
    container = web_server()
    del container["readinessProbe"]
    deploy(namespace, "twin", {}, container)
    deploy(namespace, "web", {"services": "web:8080"}, container)
    pods = [get_pod(namespace, name) for name in ("twin", "web")]
    api = get_pod(namespace, "api")
    # Unlike Ready, only the kubelet sets it. Its lastTransitionTime reveals even the shortest interruption.
    before = [pod.condition("ContainersReady") for pod in pods]

    run([KUBE, "kubelet"])
    for pod, expected in zip(pods, before):
        wait_for_kubelet(pod)
        actual = pod.condition("ContainersReady")
        for field in ("status", "lastTransitionTime"):
            expect_equal(f"the {field} of {pod.pod}'s readiness", actual[field], expected[field])
    wait_for_kubelet(api)
    check_health(release, "api", api)
