"""Apps with an injected sidecar, and their callers."""

from collections.abc import Mapping

from k8s import requests
from k8s.client import POD_SECURITY, Client, busybox
from k8s.commands import wait_for
from k8s.namespace import Json, Namespace

UPSTREAM = requests.http("http://127.0.0.1:9000/namespace")


def annotated_pod(name: str, annotation: str, value: str, **more: Json) -> Json:
    spec = {
        "securityContext": POD_SECURITY,
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": 1,
        "containers": [busybox("sleep 86400 & wait")],
    }
    metadata = {"name": name, "annotations": {f"remora.io/{annotation}": value}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec | more}


def web_server(listen: str = "8080", start_seconds: int = 0, **probe: int) -> dict[str, Json]:
    """Returns a container that serves the name of its namespace, and is ready while /tmp/up exists."""
    serve = f"sleep {start_seconds}; httpd -f -p {listen} -h /tmp & wait"
    fields = {"POD_IP": "status.podIP", "NAMESPACE": "metadata.namespace"}
    return busybox(f"trap exit TERM; echo $NAMESPACE > /tmp/namespace; touch /tmp/up; {serve}") | {
        "env": [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()],
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"path": "/up", "port": "http"}, **probe},
    }


def deploy(namespace: Namespace, name: str, annotations: Mapping[str, str], container: Json) -> None:
    """Creates a Deployment of one replica, and the service account of its name."""
    namespace.kubectl("create", "serviceaccount", name)
    labels = {"app": name}
    metadata = {"labels": labels, "annotations": {f"remora.io/{key}": value for key, value in annotations.items()}}
    pod = {"serviceAccountName": name, "securityContext": POD_SECURITY, "shareProcessNamespace": True}
    template = {"metadata": metadata, "spec": pod | {"containers": [container]}}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    namespace.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})


def get_pod(namespace: Namespace, name: str) -> Client:
    """Waits until a Deployment has rolled out, and returns its only pod."""
    namespace.wait_for_rollout(f"deployment/{name}")
    wait_for(f"the number of pods of {name}", lambda: len(namespace.pods(f"app={name}")), 1)
    return Client(namespace, namespace.pods(f"app={name}")[0])


def roll(namespace: Namespace, name: str) -> Client:
    """Replaces a Deployment's pod. Returns the new one, once the old one is gone."""
    namespace.kubectl("rollout", "restart", f"deployment/{name}")
    return get_pod(namespace, name)


def start_caller(namespace: Namespace, service: str) -> Client:
    """Starts a pod in which UPSTREAM calls the service."""
    namespace.apply(annotated_pod("caller", "upstreams", f"{service}:9000"))
    return Client(namespace, "caller")
