"""Builds, lints and tests what a change can affect, and lists what it leaves out.

The change is everything that differs from BASE, committed or not. .config/check.toml assigns the checks.
"""

import argparse
import os
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator

from change_check.checkout import ROOT, changed_files, default_base, read_repository
from change_check.plan import EVERYTHING, Plan, Repository, left_out, select

# The tests with random cases run fewer of them than in scripts/test.
SAMPLE_SIZES = {"REMORA_SIM_SEEDS": "1", "MIXED_SCRIPTS": "2"}


def phases(plan: Plan, with_system: bool) -> Iterator[list[str]]:
    """Yields the calls of scripts/lib/phases that run a plan."""
    packages = [f"--package={package}" for package in plan.packages()]
    yield ["phase", "format", "cargo", "fmt", "--all", "--check"]
    if with_system:
        yield ["phase", "tools", "scripts/lib/install-system-tools"]
        yield ["phase", "program", "scripts/cargo", "build", "--quiet"]
    if packages:
        yield ["phase", "build and Clippy", "scripts/cargo", "lint", *packages]
    yield ["stop_on_failure"]
    for script in plan.scripts():
        yield ["phase", script, *script.split()]
    if packages:
        options = ["--status-level=slow", f"--filterset={plan.filterset()}"]
        # All tests of a selected module may be ignored ones.
        options.append("--run-ignored=all" if with_system else "--no-tests=warn")
        yield ["phase", "tests", "scripts/cargo", "nextest", "run", *packages, *options]
    if plan.pages():
        yield ["phase", "documentation", "tests/docs/run", *plan.pages()]
    yield ["finish"]


def print_list(title: str, names: list[str]) -> None:
    text = f"{title}: {' '.join(names)}"
    print(textwrap.fill(text, 120, initial_indent="  ", subsequent_indent="      ", break_on_hyphens=False))


def print_left_out(repository: Repository, plan: Plan, with_system: bool) -> None:
    print("== left out, for scripts/test and scripts/test-system")
    for kind, names in left_out(repository, plan).items():
        print_list(kind, names)
    if not with_system:
        print("  the ignored tests, which --system adds")
    print("  most seeds of sim and mixed; doc tests; the build of the benchmarks; containers; Kubernetes")


def command(plan: Plan, with_system: bool) -> list[str]:
    calls = "\n".join(shlex.join(call) for call in phases(plan, with_system))
    return ["bash", "-euo", "pipefail", "-c", f". scripts/lib/phases\n{calls}", "scripts/check"]


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/check", description=__doc__)
    parser.add_argument("--dry-run", action="store_true", help="only print what would run")
    parser.add_argument(
        "--system",
        action="store_true",
        help="also run the ignored tests, pages and system suites that the change selects; needs root",
    )
    parser.add_argument(
        "base",
        nargs="?",
        metavar="BASE",
        help="default: where this branch left the main line; if nothing differs from that, HEAD~1",
    )
    arguments = parser.parse_args()
    base = arguments.base or default_base(ROOT)
    try:
        changed = changed_files(ROOT, base)
    except subprocess.CalledProcessError as error:
        parser.error(f"cannot compare with {base}: {error.stderr.strip().splitlines()[0]}")
    if not changed:
        print(f"nothing differs from {base}, so nothing was checked")
        return 0
    repository = read_repository(ROOT)
    plan = select(repository, changed)
    print(f"== files that differ from {base}: {len(changed)}")
    if EVERYTHING in plan.checks:
        causes = [path for path in changed if EVERYTHING in select(repository, [path]).checks]
        print_list("these can affect everything, so scripts/test runs", causes)
        print("== left out: scripts/test-system")
        program, environment = ["scripts/test"], dict(os.environ)
    else:
        if not arguments.system:
            plan = plan.without_system()
        print_list("selected", sorted(plan.checks))
        print_left_out(repository, plan, arguments.system)
        program, environment = command(plan, arguments.system), SAMPLE_SIZES | os.environ
    if arguments.dry_run:
        return 0
    sys.stdout.flush()
    os.chdir(ROOT)
    # In place of this process, so that Ctrl-C is handled by the phases alone.
    os.execvpe(program[0], program, environment)


if __name__ == "__main__":
    sys.exit(main())
