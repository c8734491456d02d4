"""Runs scenarios side by side, each in its own namespace, and reports their results."""

import secrets
import tempfile
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from harness.wait import Failure

from k8s.cluster import Cluster
from k8s.namespace import Namespace

Scenario = Callable[[Namespace], None]


def run_scenario(cluster: Cluster, name: str, scenario: Scenario, keep: bool) -> bool:
    """Returns whether the scenario passed. With `keep`, the namespace of a failed one stays."""
    # The page is written for `default`, which is ours only in a cluster that is about to be removed.
    as_printed = name == "docs" and cluster.directory and not keep
    start = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="remora-kubernetes-") as directory:
        namespace_name = "default" if as_printed else f"remora-{name}-{secrets.token_hex(2)}"
        namespace = Namespace(cluster, namespace_name, Path(directory))
        details = ""
        try:
            namespace.create()
            scenario(namespace)
        except Failure as error:
            details = f"\n{error}\n-- namespace {namespace.name}\n{namespace.describe()}"
        finally:
            if not (keep and details):
                with suppress(Failure):
                    namespace.delete()
    result = "FAILED" if details else "ok"
    notes = "".join(f"\n    {note}" for note in namespace.notes)
    print(f"{result}: {name} ({time.monotonic() - start:.0f} s){notes}{details}", flush=True)
    return not details


def run_scenarios(cluster: Cluster, scenarios: Mapping[str, Scenario], jobs: int, keep: bool) -> list[str]:
    """Returns the names of those that failed."""
    pool = ThreadPoolExecutor(jobs)
    try:
        results = {name: pool.submit(run_scenario, cluster, name, run, keep) for name, run in scenarios.items()}
        return [name for name, result in results.items() if not result.result()]
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
