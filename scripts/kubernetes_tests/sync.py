"""The scenario of Services whose pods have no sidecar."""

from kubernetes_tests import requests
from kubernetes_tests.client import POD_SECURITY, Client, busybox
from kubernetes_tests.commands import wait_for
from kubernetes_tests.namespace import Namespace
from kubernetes_tests.release import Release


def sync(namespace: Namespace) -> None:
    """The catalog follows a labelled Service through a failed probe, a restart of the sync, and the label's removal."""
    release = Release(namespace)
    release.install(replicas=1, sync={"enabled": True, "cluster": "test"})
    probe = {"readinessProbe": {"exec": {"command": ["test", "!", "-e", "/tmp/down"]}, "periodSeconds": 1}}
    spec = {"securityContext": POD_SECURITY, "containers": [busybox("sleep 86400") | probe]}
    for name in "abc":
        metadata = {"name": name, "labels": {"app": "db"}}
        namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    namespace.kubectl("create", "service", "clusterip", "db", "--clusterip=None", "--tcp=80:5432")
    namespace.kubectl("label", "service", "db", "remora.io/service=postgres")
    client = Client.start(namespace)

    def wait_for_pods(names: str) -> None:
        def matches() -> bool:
            addresses = {f"{namespace.get('pod', name)['status'].get('podIP')}:5432" for name in names}
            return {row.split()[0] for row in release.remora("lookup", "postgres").splitlines()[1:]} == addresses

        wait_for(f"the instances {names}", matches, True)

    wait_for_pods("abc")
    Client(namespace, "a").shell("touch /tmp/down")
    wait_for_pods("bc")
    lookup = requests.http(f"http://{release.fullname}:8500/v1/health/service/postgres?passing") + " | grep 5432"
    with client.count_requests("restarting the sync", {"lookup": lookup}):
        namespace.kubectl("delete", "pod", "--selector=app.kubernetes.io/name=remora-sync")
        namespace.kubectl("delete", "pod", "b", "--wait=false")
        wait_for_pods("c")
    namespace.kubectl("label", "service", "db", "remora.io/service-")
    wait_for("the service's removal", lambda: "postgres" in release.remora("services"), False)
