"""The cluster under test: the one of tests/k8s/kube, or one that a kubeconfig file specifies."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.wait import Failure

from k8s.commands import ROOT, run

KUBE = ROOT / "tests/k8s/kube"
# The name in docs/guides/kubernetes.md. It is imported, never pulled.
LOCAL_IMAGE = "registry.example/remora:0.5.0"


@dataclass(frozen=True)
class Cluster:
    kubeconfig: Path
    tools: Path
    image: str
    # The state of the local cluster; None for any other.
    directory: Path | None
    binary: Path | None = None

    def command(self, *arguments: str | Path) -> list[str | Path]:
        """Returns a command line that runs where the API server is reachable."""
        return [KUBE, "run", *arguments] if self.directory else list(arguments)


def local(path: Path | None) -> Path:
    if path is None:
        raise Failure("this scenario needs the local cluster")
    return path


def install_tools() -> Path:
    return Path(run([KUBE, "tools"]).strip())


def other_cluster(kubeconfig: Path, image: str) -> Cluster:
    return Cluster(kubeconfig.resolve(), install_tools(), image, None)


@contextmanager
def local_cluster(binary: Path, keep: bool, etcd_members: int) -> Iterator[Cluster]:
    """Starts a cluster with an image of the binary. With `keep`, it uses a running one, and leaves it running."""
    tools = install_tools()
    directory = tools.parents[1] / "cluster"
    running = subprocess.run([KUBE, "run", "true"], capture_output=True, check=False).returncode == 0
    if running and not keep:
        raise SystemExit("a local cluster is running: stop it with `tests/k8s/kube down`, or use it with --keep")
    try:
        if not running:
            run([KUBE, "up"], env=os.environ | {"KUBE_ETCD_MEMBERS": str(etcd_members)}, timeout=1200)
        import_image(binary)
        yield Cluster(directory / "kubeconfig", tools, LOCAL_IMAGE, directory, binary.resolve())
    finally:
        if not keep:
            run([KUBE, "down"])


def import_image(binary: Path, image: str = LOCAL_IMAGE) -> None:
    """Imports an image like the Dockerfile's, with the libraries that a debug build needs."""
    with tempfile.TemporaryDirectory(prefix="remora-image-") as name:
        root = Path(name)
        root.chmod(0o755)
        run(["strip", "-o", root / "remora", binary])
        # ldd fails for a static binary.
        libraries = subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout
        for library in re.findall(r"/\S+", libraries):
            copy = root / library.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
        for path in ("var/lib/remora", "tmp"):
            (root / path).mkdir(parents=True)
            os.chown(root / path, 65534, 65534)
        (root / "usr/local/bin").mkdir(parents=True)
        (root / "usr/local/bin/etcd").symlink_to("/remora")
        run([KUBE, "image", image, root, '{"Entrypoint":["/remora"],"User":"65534:65534"}'])
