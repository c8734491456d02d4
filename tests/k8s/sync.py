"""The scenarios of Services whose pods have no sidecar."""

import json

from k8s import requests
from k8s.client import AGENT_PID, POD_SECURITY, Client, busybox
from k8s.commands import wait_for
from k8s.namespace import Namespace
from k8s.release import Release

SYNC = "app.kubernetes.io/name=remora-sync"


def sync(namespace: Namespace) -> None:
    """The catalog follows a labelled Service through a failed probe, the sync's restart and absence, and the label's removal."""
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
        namespace.kubectl("delete", "pod", f"--selector={SYNC}")
        namespace.kubectl("delete", "pod", "b", "--wait=false")
        wait_for_pods("c")
    release.upgrade(sync={"enabled": False})
    wait_for("the service without the sync", lambda: "postgres" in release.remora("services"), False)
    release.upgrade(sync={"enabled": True})
    wait_for_pods("c")
    namespace.kubectl("label", "service", "db", "remora.io/service-")
    wait_for("the service's removal", lambda: "postgres" in release.remora("services"), False)


def lost_sync(namespace: Namespace) -> None:
    """A frozen sync is restarted, a lost one is reported and replaced, and no instance leaves the lookups."""
    release = Release(namespace)
    release.install(replicas=1, sync={"enabled": True, "cluster": "test"})
    deployment = f"deployment/{release.fullname}-sync"
    shell = {"shareProcessNamespace": True, "terminationGracePeriodSeconds": 1, "containers": [busybox("sleep 86400")]}
    namespace.kubectl("patch", deployment, "--patch", json.dumps({"spec": {"template": {"spec": shell}}}))
    namespace.wait_for_rollout(deployment)
    wait_for("the sync's pods", lambda: len(namespace.pods(SYNC)), 1)
    pod = Client(namespace, namespace.pods(SYNC)[0])
    client = Client.start(namespace)
    namespace.kubectl("label", "pod", client.pod, "app=db")
    namespace.kubectl("create", "service", "clusterip", "db", "--tcp=1001", "--tcp=1002", "--tcp=1003")
    namespace.kubectl("label", "service", "db", "remora.io/service=db")

    def change_port(port: str) -> None:
        namespace.kubectl("label", "--overwrite", "service", "db", f"remora.io/port={port}")
        wait_for(f"the port {port}", lambda: f":{port}" in release.remora("lookup", "db"), True)

    def is_reported() -> bool:
        return "on kubernetes-test: the sync is unreachable" in release.remora("status")

    lookup = requests.http(f"http://{release.fullname}:8500/v1/health/service/db?passing") + " | grep kubernetes-test"
    with client.count_requests("freezing the sync", {"lookup": lookup}):
        pod.shell(f"kill -STOP {AGENT_PID}")
        change_port("1002")
    wait_for("the end of the warning", is_reported, False)
    with client.count_requests("losing the sync", {"lookup": lookup}):
        # As on a lost node, the agent cannot announce its end.
        pod.shell(f"kill -STOP {AGENT_PID}")
        namespace.kubectl("scale", deployment, "--replicas=0")
        wait_for("the servers' warning", is_reported, True)
        namespace.kubectl("scale", deployment, "--replicas=1")
        change_port("1003")
    wait_for("the end of the warning", is_reported, False)
