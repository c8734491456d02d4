"""Finds Remora's binary, and installs other programs."""

import functools
import os
import subprocess
import sys
from pathlib import Path

from harness.wait import Failure

ROOT = str(Path(__file__).resolve().parents[2])


@functools.cache
def need(program: str, package: str) -> None:
    """Installs the Debian package if the program is missing."""
    script = f". scripts/lib/need; need {program} {package}"
    subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=ROOT, check=True)


def check_program(path: str) -> str:
    if not os.path.isfile(path) or not os.access(path, os.X_OK):
        raise Failure(f"there is no program {path}")
    return os.path.abspath(path)


def binary() -> str:
    """Returns the program to measure: $REMORA, or else the one that scripts/build makes."""
    if program := os.environ.get("REMORA"):
        return check_program(program)
    built = subprocess.check_output([f"{ROOT}/scripts/build"], text=True)
    return check_program(os.path.join(ROOT, built.strip()))


@functools.cache
def peer(name: str) -> str:
    """Fetches etcd or Consul, and returns the program."""
    subprocess.run([f"{ROOT}/scripts/lib/peers", f"{ROOT}/target/peers", name], check=True, stdout=sys.stderr)
    return f"{ROOT}/target/peers/{name}"
