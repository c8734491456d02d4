"""The scenario of one service name in two namespaces."""

import json

from k8s import requests
from k8s.apps import annotated_pod, deploy, get_pod, roll, web_server
from k8s.client import Client
from k8s.commands import expect_equal, wait_for
from k8s.injection import expect_refusal
from k8s.namespace import Namespace
from k8s.release import Release

TEMPLATE = '{% for i in service("web") %}{{ i.host }} {% endfor %}'
DNS = "nslookup -type=a -port=8600 {}.service.remora. 127.0.0.1 | awk '/^Address: / {{ print $2 }}'"


def is_warned(release: Release) -> bool:
    return "separateNamespaces" in release.remora("status")


def start_caller(own: Namespace, other: Namespace) -> Client:
    upstreams = {9000: "web", 9001: f"web--{other.name}", 9002: "pages"}
    config = {
        "upstreams": [{"service": name, "listen": f"127.0.0.1:{port}"} for port, name in upstreams.items()],
        "templates": [{"contents": TEMPLATE, "destination": "/run/remora/web"}],
    }
    own.apply(annotated_pod("caller", "config", json.dumps(config)))
    return Client(own, "caller")


def check_names(release: Release, caller: Client, own: Client, other: Client) -> None:
    """`own` is the app's pod in the caller's namespace."""
    address = own.address()
    for service in ("web", "pages"):
        release.wait_for_instances(f"{service}--{own.namespace.name}", [own])
    wait_for("the template", lambda: caller.shell("cat /run/remora/web").split(), [address])
    wait_for("DNS", lambda: caller.shell(DNS.format("web")).split(), [address])
    qualified = DNS.format(f"web--{other.namespace.name}")
    wait_for("a qualified name in DNS", lambda: caller.shell(qualified).split(), [other.address()])
    for port, pod in ((9000, own), (9001, other), (9002, own)):
        call = requests.http(f"http://127.0.0.1:{port}/namespace")
        caller.wait_for_success(call)
        responses = caller.shell(f"for _ in $(seq 20); do {call}; done").split()
        expect_equal(f"the responses at port {port}", responses, [pod.namespace.name] * 20)


def namespaces(namespace: Namespace) -> None:
    """Namespaces share their names, with a warning. With separateNamespaces, each has its own, also in the sync."""
    release, apps = Release(namespace), namespace.for_apps()
    both = (namespace, apps)
    listed = {"namespaces": [namespace.name, apps.name]}
    apps.create()
    release.install(replicas=1, inject={"enabled": True}, sidecar=listed, sync=listed | {"enabled": True, "cluster": "a"})
    for own in both:
        deploy(own, "web", {"services": "web"}, web_server(periodSeconds=1))
        own.kubectl("expose", "deployment", "web", "--name=pages", "--labels=remora.io/service=pages")
    pods = [get_pod(own, "web") for own in both]
    for service in ("web", "pages"):
        release.wait_for_instances(service, pods)
    wait_for("the warning", lambda: is_warned(release), True)

    release.upgrade(separateNamespaces=True)
    callers = [start_caller(namespace, apps), start_caller(apps, namespace)]
    first, second = (roll(own, "web") for own in both)
    check_names(release, callers[0], first, second)
    check_names(release, callers[1], second, first)
    for service in ("web", "pages"):
        release.wait_for_instances(service, [])
    wait_for("the end of the warning", lambda: is_warned(release), False)

    for foreign in (f"web--{namespace.name}", "web--default"):
        expect_refusal(apps, "services", f"{foreign}:8080", f"to the service account {apps.name}/web", serviceAccountName="web")
