"""Tests the Helm chart and docs/guides/kubernetes.md on a real Kubernetes.

It starts the local cluster of tests/k8s/kube, which needs root, and makes an image of the binary. It uses
another cluster only if --kubeconfig specifies one. Each scenario has its own namespace, which enforces
Pod Security `restricted`.
"""

import argparse
import os
import signal
import sys
import time
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from harness.wait import Failure

from k8s import (
    backups,
    hosts,
    injection,
    installation,
    kubelet,
    names,
    page,
    parity,
    probes,
    recipes,
    released_sidecars,
    removal,
    rotation,
    security,
    servers,
    sidecars,
    store,
    sync,
    teams,
    upgrade,
)
from k8s.cluster import Cluster, local_cluster, other_cluster
from k8s.commands import ROOT
from k8s.runner import Scenario, run_scenarios

# The longest first, so that the jobs finish at about the same time.
SCENARIOS: dict[str, Scenario] = {
    "parity": parity.parity,
    "docs": page.docs,
    "scaling": servers.scaling,
    "inject": injection.inject,
    "upgrade": upgrade.upgrade,
    "probes": probes.probes,
    "namespaces": names.namespaces,
    "hosts": hosts.hosts,
    "released-chart": installation.released_chart,
    "reinstall": installation.reinstall,
    "rolling-app": sidecars.rolling_app,
    "rolling-servers": servers.rolling_servers,
    "rotation": rotation.rotation,
    "no-quorum": servers.no_quorum,
    "stopping-server": servers.stopping_server,
    "lost-sync": sync.lost_sync,
    "teams": teams.teams,
    "labelled": teams.labelled,
    "namespace-rights": teams.namespace_rights,
    "old-sidecars": released_sidecars.released_sidecars,
    "removed": removal.removed,
    "backup": backups.backup,
    "recover": recipes.recover,
    "tls": security.tls,
    "sidecar": sidecars.defaults,
    "arbitrary-user": security.arbitrary_user,
    "login": recipes.login,
    "bitnami": installation.bitnami,
    "closed": security.closed,
    "sync": sync.sync,
    "apply": installation.apply,
    "kubeadm": store.kubeadm,
    "kubelet": kubelet.kubelet,
    "store": store.store,
}
# They change the node or the whole cluster.
LOCAL_ONLY = ("kubeadm", "store", "kubelet", "labelled", "old-sidecars", "upgrade", "hosts")
# Each gets a cluster of its own, with so many members of etcd. `labelled` denies the JWTs of all other scenarios'
# sidecars, `kubelet` makes their pods unready, and `store` stops the API server. The earlier chart in `upgrade` warns
# about their pods' newer annotations.
ALONE = {"labelled": 1, "kubelet": 1, "store": 3, "upgrade": 1}
QUICK: dict[str, Scenario] = {
    "inject": injection.inject,
    "parity": parity.sample,
    "docs": page.first_sections,
    **{name: SCENARIOS[name] for name in ("rolling-servers", "rolling-app", "closed")},
}


def parse_arguments() -> argparse.Namespace:
    scenarios = "".join(f"\n  {name:16} {scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        prog="tests/k8s/run",
        description=__doc__,
        epilog=f"scenarios:{scenarios}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    binary = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/remora"
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument("--quick", action="store_true", help=f"the round of CI: {', '.join(QUICK)}; parity and docs in part")
    parser.add_argument("--binary", type=Path, default=binary, metavar="FILE", help="default: the debug build")
    parser.add_argument("--jobs", type=int, default=2, metavar="N", help="scenarios at a time; default: 2")
    parser.add_argument("--keep", action="store_true", help="use a running local cluster, and leave it running")
    parser.add_argument("--kubeconfig", type=Path, metavar="FILE", help="use the current context of this file")
    parser.add_argument("--image", metavar="NAME:TAG", help="with --kubeconfig: Remora's image in that cluster")
    arguments = parser.parse_args()

    if unknown := set(arguments.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(sorted(unknown))}")
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    if (arguments.kubeconfig is None) != (arguments.image is None):
        parser.error("--kubeconfig and --image need each other")
    if arguments.kubeconfig and not arguments.kubeconfig.is_file():
        parser.error(f"--kubeconfig: there is no file {arguments.kubeconfig}")
    if not arguments.kubeconfig and not arguments.binary.is_file():
        parser.error(f"there is no binary {arguments.binary}: run `scripts/cargo build`, or specify --binary")
    return arguments


def open_cluster(arguments: argparse.Namespace, etcd_members: int) -> AbstractContextManager[Cluster]:
    if arguments.kubeconfig:
        return nullcontext(other_cluster(arguments.kubeconfig, arguments.image))
    return local_cluster(arguments.binary, arguments.keep, etcd_members)


def main() -> None:
    arguments = parse_arguments()
    selected = {name: SCENARIOS[name] for name in arguments.scenarios}
    scenarios = (QUICK if arguments.quick else {}) | selected or SCENARIOS
    # The local cluster is a daemon: it has to be stopped after SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    start = time.monotonic()
    if arguments.kubeconfig and not selected:
        scenarios = {name: run for name, run in scenarios.items() if name not in LOCAL_ONLY}
    together = {name: run for name, run in scenarios.items() if name not in ALONE}
    alone = [({name: scenarios[name]}, members) for name, members in ALONE.items() if name in scenarios]
    failed = []
    try:
        for group, etcd_members in [(together, 1), *alone]:
            if group:
                with open_cluster(arguments, etcd_members) as cluster:
                    failed += run_scenarios(cluster, group, arguments.jobs, arguments.keep)
    except Failure as error:
        sys.exit(str(error))
    result = f"FAILED: {', '.join(failed)}" if failed else "passed"
    print(f"== {result} ({time.monotonic() - start:.0f} s)")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
