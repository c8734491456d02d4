"""Scenarios about access control, TLS and Pod Security."""

import json
import uuid
from functools import partial

from k8s import requests
from k8s.client import Client, run_remora
from k8s.commands import expect_equal, expect_failure, run, wait_for
from k8s.namespace import Namespace
from k8s.release import Release


def closed(namespace: Namespace) -> None:
    """Without credentials a pod can only look up services. Credentials from existing Secrets work."""
    token = str(uuid.uuid4())
    namespace.kubectl("create", "secret", "generic", "management", f"--from-literal=token={token}")
    namespace.kubectl("create", "secret", "generic", "root", "--from-literal=password=swordfish")
    release = Release(namespace)
    release.install(replicas=1, acl={"existingSecret": "management"}, auth={"rbac": {"existingSecret": "root"}})
    client = Client.start(namespace)
    for lookup in requests.lookups(release).values():
        client.wait_for_success(lookup)

    client.shell(requests.write(release, token))
    credentials = json.dumps({"name": "root", "password": "swordfish"})
    login = requests.http(f"http://{release.fullname}:2379/v3/auth/authenticate", body=credentials)
    client.shell(requests.write(release, json.loads(client.shell(login))["token"]))

    refused = [requests.write(release, "")]
    for path in ("v1/kv/counted", "v1/snapshot", "v1/acl/tokens"):
        refused.append(requests.http(f"http://{release.fullname}:8500/{path}"))
    for request in refused:
        expect_failure(request, partial(client.shell, request), "HTTP/1.1 40")
    release.remora("acl", "reset", "--data-dir=/var/lib/remora")
    mint = ("join-token", "--role=server", f"--http-addr={release.fullname}:8500")
    expect_failure("an anonymous join-token", lambda: run_remora(namespace, "mint", *mint), "denied")


def tls(namespace: Namespace) -> None:
    """With a Secret in cert-manager's layout, the API, the probes, the hooks and the backups use TLS."""
    release = Release(namespace)
    host = f"{release.fullname}.{namespace.name}.svc"
    create_certificate(namespace, "certificate", host)
    release.install(replicas=1, tls={"enabled": True, "existingSecret": "certificate"}, backup={"enabled": True})
    release.upgrade(replicas=3)
    release.wait_for_voters(3)
    release.back_up("backup")

    client = Client.start(namespace)
    client.wait_for_success(requests.lookups(release)["dns"])
    for port in (8500, 2379):
        client.shell("! " + requests.http(f"http://{host}:{port}/livez"))
        lookup = ("lookup", "consul", f"--http-addr=https://{host}:{port}")
        run_remora(namespace, "trusting", *lookup, "--ca-file=/secret/ca.crt", secret="certificate")

    with_token = f"Authorization: {release.secret('management-token')}"
    service = namespace.get("service", release.fullname)["spec"]["clusterIP"]
    curl = ["curl", "-fsS", "--cacert", f"{namespace.directory}/ca.crt", "--resolve", f"{host}:2379:{service}"]
    members = run(namespace.cluster.command(*curl, "-H", with_token, "-d{}", f"https://{host}:2379/v3/cluster/member/list"))
    urls = {url for member in json.loads(members)["members"] for url in member["clientURLs"]}
    expect_equal("the advertised URLs", urls, {f"https://{host}:2379"})
    release.upgrade(tls={"clientAuth": True})
    release.back_up("with-certificate")
    call = partial(run_remora, namespace, "caller", *lookup, "--ca-file=/secret/ca.crt", secret="certificate")
    call("--client-cert=/secret/tls.crt", "--client-key=/secret/tls.key")
    expect_failure("a client without a certificate", call, "certificate")


def create_certificate(namespace: Namespace, secret: str, host: str) -> None:
    """Creates a Secret with a certificate for the host alone, its key, and the CA that issued it."""
    files = {name: namespace.directory / name for name in ("ca.crt", "ca.key", "tls.crt", "tls.key")}
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90"]
    run([*request, "-subj", "/CN=ca", "-keyout", files["ca.key"], "-out", files["ca.crt"]])
    issuer = ["-CA", str(files["ca.crt"]), "-CAkey", str(files.pop("ca.key"))]
    extensions = ["-addext", f"subjectAltName=DNS:{host}", "-addext", "basicConstraints=CA:FALSE"]
    run([*request, *issuer, *extensions, "-subj", "/CN=remora", "-keyout", files["tls.key"], "-out", files["tls.crt"]])
    namespace.kubectl("create", "secret", "generic", secret, *(f"--from-file={file}" for file in files.values()))


def arbitrary_user(namespace: Namespace) -> None:
    """Servers, hooks, backups and sidecars run under a user id as OpenShift assigns it."""
    user = 1000730000
    release = Release(namespace)
    release.install(
        replicas=1,
        podSecurityContext={"runAsUser": user, "runAsGroup": 0, "fsGroup": user},
        backup={"enabled": True},
        networkPolicy={"enabled": True},
        sidecarExample={"enabled": True, "image": "busybox:1"},
    )
    release.remora("kv", "put", "color", "blue")
    release.back_up("backup")
    wait_for("the example's instances", lambda: len(release.remora_json("lookup", "web")), 2)
    users = {pod["spec"]["securityContext"]["runAsUser"] for pod in namespace.get("pods")["items"]}
    expect_equal("the users of the pods", users, {user})
    namespace.kubectl("delete", "pod", f"{release.fullname}-0")
    release.wait_for_key("color", "blue")
