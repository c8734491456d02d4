"""Scenarios in which servers are replaced, added and lost."""

from harness.wait import require

from k8s import requests
from k8s.client import Client
from k8s.commands import TIMEOUT, expect_equal, expect_failure
from k8s.namespace import Namespace
from k8s.release import Release


def rolling_servers(namespace: Namespace) -> None:
    """A changed config replaces every server, and no request through the Service fails."""
    release = Release(namespace)
    release.install()
    release.wait_for_voters(3)
    before = release.pods()
    with Client.start(namespace).count_requests("rolling the servers", requests.all_kinds(release)):
        release.upgrade(config={"dns": {"only_passing": True}})
    kept = set(before.items()) & set(release.pods().items())
    require(not kept, f"a changed config did not replace {kept}")
    release.wait_for_voters(3)
    release.wait_until_healthy()


def stopping_server(namespace: Namespace) -> None:
    """A deleted server still answers DNS once it is not ready, which is when kube-proxy moves UDP flows."""
    release = Release(namespace)
    release.install(replicas=1, preStopSeconds=20, terminationGracePeriodSeconds=60)
    client, pod = Client.start(namespace), f"{release.fullname}-0"
    address = namespace.get("pod", pod)["status"]["podIP"]
    namespace.kubectl("delete", "pod", pod, "--wait=false")
    namespace.kubectl("wait", "--for=condition=Ready=false", f"pod/{pod}", f"--timeout={TIMEOUT}s")
    client.shell(f"nslookup -type=a -retry=1 -port=8600 consul.service.remora. {address} | grep ^Name:")


def scaling(namespace: Namespace) -> None:
    """The voters follow `replicas` through 1, 3, 5, 3, 1 and a rollback, and no request fails."""
    release = Release(namespace)
    release.install(replicas=1)
    release.remora("kv", "put", "color", "blue")
    client = Client.start(namespace)
    for replicas in (3, 5, 3, 1):
        with client.count_requests(f"to {replicas}", requests.all_kinds(release)):
            release.upgrade(replicas=replicas)
            release.wait_for_voters(replicas)
    # The removed servers start on their old volumes.
    with client.count_requests("rollback to 3", requests.all_kinds(release)):
        namespace.helm("rollback", release.name, f"--timeout={TIMEOUT}s")
        release.wait_for_voters(3)
    release.wait_for_key("color", "blue")
    release.wait_until_healthy()


def no_quorum(namespace: Namespace) -> None:
    """The last server serves lookups through the Service, also after a restart at a new address."""
    release = Release(namespace)
    release.install()
    release.wait_for_voters(3)
    client = Client.start(namespace)
    write = requests.write(release, release.secret("management-token"))
    client.wait_for_success(write)
    with client.count_requests("losing the quorum", requests.lookups(release)):
        release.scale(1)
        expect_failure("a write without a quorum", lambda: client.shell(write), "HTTP/1.1 5")

    namespace.kubectl("delete", "pod", f"{release.fullname}-0")
    release.wait_until_ready()
    with client.count_requests("restarted without a quorum", requests.lookups(release)):
        release.scale(3)
        release.wait_for_voters(3)
    client.wait_for_success(write)
    expect_equal("the key", release.remora("kv", "get", "counted"), "yes")
