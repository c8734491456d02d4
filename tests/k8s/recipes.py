"""Scenarios that follow a recipe of the Kubernetes guides, and check more than the page does."""

import json
from functools import partial

from k8s import requests
from k8s.client import Client
from k8s.commands import expect_equal, expect_failure
from k8s.namespace import Json, Namespace
from k8s.page import run_page
from k8s.release import Release


def recover(namespace: Namespace) -> None:
    """After the loss of two volumes, `remora recover` restores three voters with the data."""
    release = Release(namespace)
    release.install()
    release.wait_for_voters(3)
    release.remora("kv", "put", "color", "blue")
    release.scale(1)
    namespace.kubectl("delete", "pvc", f"data-{release.fullname}-1", f"data-{release.fullname}-2")
    run_page(namespace, "Recover from a lost quorum")
    release.wait_for_voters(3)
    release.remora("kv", "put", "color", "green")
    release.wait_until_healthy()


def login(namespace: Namespace) -> None:
    """A service account's token gets the identity of its service, but only with the right audience."""
    release = Release(namespace)
    release.install(replicas=1)
    run_page(namespace, "Log in with a service account")
    client = Client.start(namespace)

    def log_in(audience: str) -> Json:
        jwt = namespace.kubectl("create", "token", "web", f"--audience={audience}").strip()
        body = json.dumps({"AuthMethod": "kubernetes", "BearerToken": jwt})
        return json.loads(client.shell(requests.http(f"http://{release.fullname}:8500/v1/acl/login", body=body)))

    identities = [identity["ServiceName"] for identity in log_in("remora")["ServiceIdentities"]]
    expect_equal("the token's identities", identities, ["web"])
    # Like Consul, Remora answers an invalid JWT with 500.
    expect_failure("a login with another audience", partial(log_in, "other"), "HTTP/1.1 500")
