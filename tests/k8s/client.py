"""A pod that sends requests as an app would: from inside the cluster, and by the names of Services."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from harness.wait import require

from k8s.commands import TIMEOUT, wait_for
from k8s.namespace import Json, Namespace

POD_SECURITY = {"runAsNonRoot": True, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}}
CONTAINER_SECURITY = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
# The agent's process, in a pod with shareProcessNamespace. Its own image has no shell to signal it.
AGENT_PID = """$(ps -o pid,args | awk '$3 == "agent" { print $1 }')"""

# Runs each request once per round, and never repeats a failed one. It logs one line for each.
LOOP = """
while [ ! -e /tmp/stop ]; do
    for request in /tmp/requests/*; do
        if output=$(timeout 30 sh "$request" 2>&1); then
            echo "ok ${request##*/}"
        else
            echo "failed ${request##*/} $(date +%T)" $output
        fi
    done
    sleep 0.2
done >> /tmp/log
touch /tmp/stopped
"""


def busybox(script: str) -> dict[str, Json]:
    """Returns a container that runs a shell script."""
    return {
        "name": "app",
        "image": "busybox:1",
        "command": ["sh", "-c", script],
        "securityContext": CONTAINER_SECURITY,
    }


def run_once(namespace: Namespace, name: str, container: Json, volumes: Sequence[Json] = ()) -> str:
    """Runs a container in a new pod, and returns its log. If it fails, the error has the log."""
    spec = {"securityContext": POD_SECURITY, "restartPolicy": "Never", "containers": [container], "volumes": volumes}
    namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})

    def get_phase() -> str:
        return str(namespace.get("pod", name)["status"]["phase"])

    wait_for(f"the end of the pod {name}", lambda: get_phase() in ("Succeeded", "Failed"), True)
    log = namespace.kubectl("logs", name)
    require(get_phase() == "Succeeded", f"the pod {name} failed:\n{log}")
    namespace.kubectl("delete", "pod", name)
    return log


def run_remora(namespace: Namespace, name: str, *arguments: str, secret: str = "") -> str:
    """Runs the command line in a new pod, which has no credentials but a Secret at /secret."""
    image = namespace.cluster.image
    container = {"name": "remora", "image": image, "args": arguments, "securityContext": CONTAINER_SECURITY}
    if not secret:
        return run_once(namespace, name, container)
    mounts = {"volumeMounts": [{"name": "secret", "mountPath": "/secret"}]}
    return run_once(namespace, name, container | mounts, [{"name": "secret", "secret": {"secretName": secret}}])


@dataclass(frozen=True)
class Client:
    namespace: Namespace
    pod: str

    @staticmethod
    def start(namespace: Namespace, pod: str = "client", sidecars: Sequence[Json] = ()) -> "Client":
        spec = {
            "securityContext": POD_SECURITY,
            "terminationGracePeriodSeconds": 1,
            "initContainers": list(sidecars),
            # A shell as the first process reaps the orphans of `timeout`.
            "containers": [busybox("sleep 86400 & wait")],
        }
        namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod}, "spec": spec})
        namespace.kubectl("wait", "--for=condition=Ready", f"pod/{pod}", f"--timeout={TIMEOUT}s")
        return Client(namespace, pod)

    def shell(self, script: str) -> str:
        return self.namespace.kubectl("exec", self.pod, "-c", "app", "--", "sh", "-c", script)

    def status(self) -> Json:
        return self.namespace.get("pod", self.pod)["status"]

    def address(self) -> str:
        return str(self.status()["podIP"])

    def condition(self, kind: str) -> Json:
        return next(condition for condition in self.status()["conditions"] if condition["type"] == kind)

    def init_status(self, container: str) -> Json:
        """Returns the status of an init container, which is empty until the kubelet has reported one."""
        return next((status for status in self.status().get("initContainerStatuses", []) if status["name"] == container), {})

    def write(self, path: str, text: str) -> None:
        # Not through `cat > FILE`: containerd discards the input of a command that has closed its output.
        self.shell(f"printf %s {shlex.quote(text)} > {path}")

    def start_loop(self, script: str, *arguments: str) -> None:
        """Starts a script that appends to /tmp/log until /tmp/stop exists, and then creates /tmp/stopped."""
        self.write("/tmp/loop", script)
        start = f"setsid sh /tmp/loop {shlex.join(arguments)} < /dev/null > /dev/null 2>&1 &"
        self.shell(f"rm -f /tmp/stop /tmp/stopped; : > /tmp/log; {start}")

    def stop_loop(self) -> None:
        self.shell("touch /tmp/stop")
        self.wait_for_success("test -e /tmp/stopped")

    def wait_for_success(self, script: str) -> None:
        wait_for(script, lambda: self.shell(f"({script}) > /dev/null"), "")

    @contextmanager
    def count_requests(self, what: str, requests: Mapping[str, str]) -> Iterator[None]:
        """Sends the requests, which are shell commands, from before the block until after it. None may fail."""
        # The pod may still be starting.
        self.wait_for_success("rm -rf /tmp/requests; mkdir /tmp/requests")
        for name, request in requests.items():
            self.wait_for_success(request)
            self.write(f"/tmp/requests/{name}", request)
        self.start_loop(LOOP)
        self.wait_for_lines(len(requests))
        yield
        self.wait_for_lines(len(self.read_log()) + 5 * len(requests))
        self.stop_loop()

        lines = self.read_log()
        failed = [line for line in lines if not line.startswith("ok ")]
        summary = f"{what}: {len(failed)} of {len(lines)} requests failed"
        require(not failed, "\n".join([summary, *failed[:20]]))
        self.namespace.notes.append(summary)

    def read_log(self) -> list[str]:
        return self.shell("cat /tmp/log").splitlines()

    def wait_for_lines(self, count: int) -> None:
        wait_for(f"{count} requests", lambda: len(self.read_log()) >= count, True)
