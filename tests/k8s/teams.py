"""Scenarios about what a team can do without the operator of Remora's release."""

import json
from functools import partial

from k8s.apps import annotated_pod
from k8s.client import Client, busybox
from k8s.commands import TIMEOUT, expect_equal, expect_failure, wait_for
from k8s.namespace import Json, Namespace
from k8s.release import CHART, Release

GUARANTEED = {"limits": {"cpu": "1", "memory": "1Gi"}}
BURSTABLE = {"requests": {"cpu": "10m"}}
# The app's resources and the annotations; then the pod's class, and the sidecar's request/limit of CPU and memory.
RESOURCES: list[tuple[Json, dict[str, str], str]] = [
    ({}, {}, "BestEffort -/- -/-"),
    ({}, {"memory-request": "20Mi"}, "Burstable -/- 20Mi/-"),
    (BURSTABLE, {}, "Burstable 50m/- 32Mi/256Mi"),
    (BURSTABLE, {"memory-limit": "128Mi", "cpu-request": "5m"}, "Burstable 5m/- 32Mi/128Mi"),
    (BURSTABLE, {"memory-request": "1Gi", "cpu-limit": "20m"}, "Burstable 20m/20m 1Gi/1Gi"),
    (GUARANTEED, {}, "Guaranteed 250m/250m 256Mi/256Mi"),
    (GUARANTEED, {"memory-request": "64Mi", "cpu-limit": "1"}, "Guaranteed 1/1 64Mi/64Mi"),
]


def admit(namespace: Namespace, manifest: Json) -> str:
    """Returns what the API server would create. A warning is a failure."""
    dry_run = ("create", "--filename=-", "--dry-run=server", "--warnings-as-errors", "--output=json")
    return namespace.kubectl(*dry_run, stdin=json.dumps(manifest))


def describe_resources(apps: Namespace, own: Json, annotations: dict[str, str], **spec: Json) -> str:
    pod = annotated_pod("sized", "upstreams", "db:9000", containers=[busybox("") | {"resources": own}], **spec)
    pod["metadata"]["annotations"] |= {f"remora.io/{key}": value for key, value in annotations.items()}
    admitted = json.loads(admit(apps, pod))
    resources = admitted["spec"]["initContainers"][0]["resources"]
    requests, limits = resources.get("requests", {}), resources.get("limits", {})
    pairs = [f"{requests.get(name, '-')}/{limits.get(name, '-')}" for name in ("cpu", "memory")]
    return " ".join([admitted["status"]["qosClass"], *pairs])


def check_resources(apps: Namespace) -> None:
    for own, annotations, expected in RESOURCES:
        expect_equal(f"{own} with {annotations}", describe_resources(apps, own, annotations), expected)
    expect_equal("resources of the pod", describe_resources(apps, {}, {}, resources=GUARANTEED), "Guaranteed -/- -/-")
    expect_failure("a malformed quantity", lambda: describe_resources(apps, {}, {"cpu-limit": "2 cores"}), "cpu-limit")


def wrap_in_workloads(pod: Json) -> list[Json]:
    """Returns the pod, and a Job and a CronJob of it."""
    job = {"template": {"metadata": pod["metadata"], "spec": pod["spec"] | {"restartPolicy": "Never"}}}
    specs = {"Job": job, "CronJob": {"schedule": "@daily", "jobTemplate": {"spec": job}}}
    header = {"apiVersion": "batch/v1", "metadata": {"name": "app"}}
    return [pod, *(header | {"kind": kind, "spec": spec} for kind, spec in specs.items())]


def check_warnings(apps: Namespace, unlisted: Namespace) -> None:
    for manifest in wrap_in_workloads(annotated_pod("asks", "services", "web:80")):
        expect_failure("an unlisted namespace", partial(admit, unlisted, manifest), "is not in sidecar.namespaces")
    for manifest in wrap_in_workloads(annotated_pod("asks", "service", "web:80")):
        expect_failure("a misspelling", partial(admit, apps, manifest), "unknown annotation remora.io/service:")
    job = wrap_in_workloads(annotated_pod("asks", "services", "web:80"))[1]
    metadata = job["spec"]["template"].pop("metadata")
    admit(unlisted, job)
    expect_failure("an annotated workload", partial(admit, apps, job | {"metadata": metadata}), "or its template")
    admit(apps, annotated_pod("copy", "readiness", "ready"))


def check_grace_period(apps: Namespace) -> None:
    """An injected preStop hook takes no time from the app's own shutdown."""
    own_hook = busybox("") | {"lifecycle": {"preStop": {"sleep": {"seconds": 1}}}}
    for container, given, expected in ((busybox(""), 10, 15), (busybox(""), 5, 5), (own_hook, 10, 10)):
        pod = annotated_pod("app", "upstreams", "db:9000", containers=[container], terminationGracePeriodSeconds=given)
        expect_equal("the grace period", json.loads(admit(apps, pod))["spec"]["terminationGracePeriodSeconds"], expected)


def check_metrics(apps: Namespace) -> None:
    """With the documented config, a sidecar serves its metrics where the PodMonitor scrapes them."""
    pod = annotated_pod("scraped", "upstreams", "first:9000")
    pod["metadata"]["annotations"]["remora.io/config"] = 'http: { metrics_listen: ["*:8502"], insecure: true }'
    apps.apply(pod)
    Client(apps, "scraped").wait_for_success("wget -qO- http://$(hostname -i):8502/metrics | grep ^remora_proxy_endpoints")


def start_app(release: Release, apps: Namespace, name: str) -> None:
    """Starts a pod, and waits until its sidecar and the sync have both registered it."""
    apps.kubectl("create", "serviceaccount", name)
    containers = [busybox("httpd -f -p 8080")]
    apps.apply(annotated_pod(name, "services", f"{name}:8080", serviceAccountName=name, containers=containers))
    apps.kubectl("label", "pod", name, f"app={name}")
    apps.kubectl("expose", "pod", name, "--port=8080", f"--labels=remora.io/service={name}-synced")
    for service in (name, f"{name}-synced"):
        wait_for_instance(release, service)


def wait_for_instance(release: Release, service: str) -> None:
    wait_for(f"the instances of {service}", lambda: len(release.remora_json("lookup", service)), 1)


def roll_back(release: Release, revision: int, *flags: str) -> None:
    release.namespace.helm("rollback", release.name, str(revision), f"--timeout={TIMEOUT}s", *flags)


def teams(namespace: Namespace) -> None:
    """A listed namespace comes and goes without Helm. Its pods size their sidecars, and are warned of mistakes."""
    release, apps = Release(namespace), namespace.for_apps()
    listed = {"namespaces": [apps.name]}
    release.install(replicas=1, inject={"enabled": True}, sidecar=listed, sync=listed | {"enabled": True, "cluster": "a"})
    apps.create()
    check_resources(apps)
    check_warnings(apps, namespace)
    check_grace_period(apps)
    start_app(release, apps, "first")
    check_metrics(apps)
    release.upgrade()

    namespace.kubectl("delete", "namespace", apps.name)
    wait_for("the deleted Service", lambda: "first-synced" in release.remora("services"), False)
    release.upgrade(inject={"enabled": False})
    roll_back(release, 2)
    apps.create()
    start_app(release, apps, "second")


def labelled(namespace: Namespace) -> None:
    """A label admits a namespace. Others get no JWT to join with, even after injection is turned off."""
    release, apps = Release(namespace), namespace.for_apps()
    request_jwt = partial(apps.kubectl, "create", "token", "default", "--audience=other", "--audience=remora-join")
    try:
        release.install(
            replicas=1,
            inject={"enabled": True},
            sidecar={"namespaceSelector": {"matchLabels": {"remora": "enabled"}}, "keys": {f"{apps.name}/web": ["web/"]}},
            sync={"enabled": True, "cluster": "a", "namespaces": ["*"]},
        )
        apps.create()
        apps.kubectl("create", "token", "default")
        expect_failure("a JWT without the label", request_jwt, "sidecar.namespaceSelector")
        pod = annotated_pod("asks", "upstreams", "db:9000")
        expect_failure("a pod without the label", partial(admit, apps, pod), "sidecar.namespaceSelector")

        apps.kubectl("label", "namespace", apps.name, "remora=enabled")
        wait_for("the label's effect", lambda: bool(request_jwt()), True)
        start_app(release, apps, "web")

        apps.kubectl("label", "--overwrite", "namespace", apps.name, "remora=disabled")
        release.deploy("upgrade", CHART, release.image_values() | {"replicas": 1}, "--reset-values")
        expect_failure("a JWT without injection", request_jwt, "sidecar.namespaceSelector")
    finally:
        kinds = "validatingadmissionpolicy,validatingadmissionpolicybinding"
        namespace.kubectl("delete", kinds, f"{release.fullname}.{namespace.name}.join", "--ignore-not-found")


def namespace_rights(namespace: Namespace) -> None:
    """An installer without cluster-wide rights can use two namespaces. Deleting one blocks no upgrade or rollback."""
    release, apps = Release(namespace), namespace.for_apps()
    apps.create()
    for own in (namespace, apps):
        own.kubectl("create", "rolebinding", "installer", "--clusterrole=admin", "--user=installer")
    listed = {"namespaces": [apps.name]}
    values = {"sidecar": listed | {"auth": "serviceAccount"}, "sync": listed | {"enabled": True, "cluster": "a"}}
    release.deploy("install", CHART, release.image_values() | values | {"replicas": 1}, "--kube-as-user=installer")
    apps.get("configmap", f"{release.fullname}-root")
    client = Client.start(apps)
    apps.kubectl("label", "pod", client.pod, "app=db")
    apps.kubectl("expose", "pod", client.pod, "--port=5432", "--labels=remora.io/service=db")
    wait_for_instance(release, "db")

    namespace.kubectl("delete", "namespace", apps.name)
    release.upgrade()
    roll_back(release, 1, "--kube-as-user=installer")
