"""The scenario about backups."""

import re

from harness.wait import require

from k8s.client import busybox, run_once
from k8s.commands import expect_equal
from k8s.namespace import Namespace
from k8s.release import Release


def backup(namespace: Namespace) -> None:
    """Backups are dated and pruned. An installation restores the newest one, but never over data."""
    release = Release(namespace)
    backups = {"enabled": True, "keep": 2}
    release.install(replicas=1, backup=backups)
    for color in ("red", "green", "blue"):
        release.remora("kv", "put", "color", color)
        release.back_up(f"backup-{color}")
    files = list_backups(release)
    expect_equal(f"the number of backups in {files}", len(files), 2)
    require(all(re.fullmatch(r"remora-\d{8}T\d{6}Z\.snap", file) for file in files), f"undated backups: {files}")

    release.remora("kv", "put", "color", "not saved")
    release.uninstall()
    release.install(replicas=1, backup=backups, restore={"enabled": True})
    release.wait_for_key("color", "not saved")

    # Only the backups are left, as after the loss of a whole cluster.
    release.uninstall()
    namespace.kubectl("delete", "pvc", f"data-{release.fullname}-0")
    secrets = ("server-token", "edge-token", "management-token", "root-password")
    namespace.kubectl("delete", "secret", *(f"{release.fullname}-{secret}" for secret in secrets))
    release.install(replicas=3, backup=backups, restore={"enabled": True})
    release.wait_for_key("color", "blue")
    release.wait_for_voters(3)


def list_backups(release: Release) -> list[str]:
    container = busybox("ls /backups") | {"volumeMounts": [{"name": "backups", "mountPath": "/backups"}]}
    volume = {"name": "backups", "persistentVolumeClaim": {"claimName": f"{release.fullname}-backup"}}
    return [file for file in run_once(release.namespace, "list", container, [volume]).split() if file != "lost+found"]
