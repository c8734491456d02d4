"""Scenarios about the ways to install the chart."""

import os
import shutil
from pathlib import Path

from harness.wait import require

from k8s import requests
from k8s.client import Client, run_remora
from k8s.cluster import import_image
from k8s.commands import ROOT, expect_equal, run, wait_for
from k8s.namespace import Json, Namespace
from k8s.release import CHART, Release

RELEASED = "22fc51b"


def reinstall(namespace: Namespace) -> None:
    """Secrets and data survive an upgrade and a reinstallation. A server reports a token of another cluster."""
    release = Release(namespace)

    def read_secrets() -> list[str]:
        tokens = [release.secret(f"{kind}-token") for kind in ("server", "edge", "management")]
        return [*tokens, release.secret("root-password", "password")]

    release.install()
    secrets = read_secrets()
    release.remora("kv", "put", "color", "blue")
    release.upgrade()
    release.uninstall()
    release.install(sidecarExample={"enabled": True, "image": "busybox:1"})
    expect_equal("the Secrets are unchanged", read_secrets() == secrets, True)
    release.wait_for_key("color", "blue")
    wait_for("the example's instances", lambda: len(release.remora_json("lookup", "web")), 2)

    release.uninstall()
    namespace.kubectl("delete", "secret", f"{release.fullname}-server-token", f"{release.fullname}-edge-token")
    release.install()
    wait_for("a report in the status", lambda: "another cluster" in release.remora("status"), True)
    log = namespace.kubectl("logs", f"{release.fullname}-0")
    expect_equal("a report in the log", "another cluster" in log, True)


def extract_chart(namespace: Namespace, commit: str) -> Path:
    archive = namespace.directory / "chart.tar"
    run(["git", "-C", ROOT, "archive", f"--output={archive}", commit, "charts/remora"])
    run(["tar", "-C", namespace.directory, "-xf", archive])
    return namespace.directory / "charts/remora"


def install_commit(release: Release, commit: str, **values: Json) -> None:
    """Installs the chart of an earlier commit, with an image of the binary that tests/upgrade/run has built of it."""
    binary = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "upgrade" / commit / "remora"
    require(binary.is_file(), f"there is no {binary}: run `tests/upgrade/run {commit}`")
    import_image(binary, f"registry.example/remora:{commit}")
    image = {"repository": "registry.example/remora", "tag": commit}
    release.install(chart=extract_chart(release.namespace, commit), image=image, **values)


def released_chart(namespace: Namespace) -> None:
    """A release of the first chart upgrades with its values and keeps its data, and can then be closed."""
    output = run_remora(namespace, "tokens", "join-token", "--offline")
    server_token, edge_token = [word for word in output.split() if word.startswith("rmr1-")]
    namespace.kubectl("create", "secret", "generic", "server", f"--from-literal=token={server_token}")
    namespace.kubectl("create", "secret", "generic", "edge", f"--from-literal=token={edge_token}")

    release = Release(namespace)
    tokens = {"serverSecret": "server", "edgeSecret": "edge"}
    release.install(chart=extract_chart(namespace, RELEASED), insecure=True, tokens=tokens)
    release.remora("kv", "put", "color", "blue")
    release.deploy("upgrade", CHART, {}, "--reuse-values")
    release.wait_for_voters(3)
    client = Client.start(namespace)
    read = requests.http(f"http://{release.fullname}:8500/v1/kv/color?raw")
    wait_for("an anonymous read", lambda: client.shell(read), "blue")

    with client.count_requests("closing the cluster", requests.lookups(release)):
        release.upgrade(insecure=False)
    release.wait_for_key("color", "blue")
    client.wait_for_success(f"{read} 2>&1 | grep 403")


def bitnami(namespace: Namespace) -> None:
    """As a dependency with the example values, etcd's API answers at the names that APISIX and Milvus call."""
    parent = namespace.directory / "parent"
    shutil.copytree(CHART, parent / "charts/remora")
    dependency = {"name": "remora", "alias": "etcd", "version": "*"}
    namespace.write(
        "parent/Chart.yaml", {"apiVersion": "v2", "name": "a", "version": "1.0.0", "dependencies": [dependency]}
    )
    client = Client.start(namespace)
    hosts = {"apisix": ["apisix-etcd"], "milvus": [f"milvus-etcd-{n}.milvus-etcd-headless" for n in range(3)]}
    for name, called in hosts.items():
        release = Release(namespace, name, f"{name}-etcd")
        values = {"etcd": {"image": release.image_values()["image"] | {"registry": ""}}}
        release.deploy("install", parent, values, f"--values={ROOT}/examples/kubernetes/{name}-values.yaml")
        for host in called:
            url = f"http://{host}.{namespace.name}.svc.cluster.local:2379/v3/kv/put"
            client.wait_for_success(requests.http(url, body=requests.PUT))
    expect_equal("Milvus's quota", release.remora_json("servers")["quota"], 4 << 30)


def apply(namespace: Namespace) -> None:
    """The output of `helm template` can be applied again, also changed, and under a ResourceQuota."""
    namespace.kubectl("create", "quota", "all", "--hard=limits.memory=16Gi,requests.memory=2Gi,requests.cpu=2")
    release = Release(namespace)
    for replicas in (1, 1, 3):
        example = {"sidecar": {"auth": "serviceAccount"}, "sidecarExample": {"enabled": True, "image": "busybox:1"}}
        values = namespace.write("values.json", release.image_values() | example | {"replicas": replicas})
        manifests = namespace.helm("template", release.name, CHART, f"--values={values}")
        namespace.kubectl("apply", "--filename=-", stdin=manifests)
        release.wait_for_voters(replicas)
        wait_for("the Jobs", lambda: all(job["status"].get("succeeded") for job in namespace.get("jobs")["items"]), True)
    wait_for("the example's instances", lambda: len(release.remora_json("lookup", "web")), 2)
