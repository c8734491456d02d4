"""Runs commands, and waits for conditions."""

import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from harness.wait import Failure, require, wait_until

ROOT = Path(__file__).resolve().parents[2]
# Seconds. Far more than any step needs, so that a busy machine fails no test.
TIMEOUT = 300

T = TypeVar("T")


def run(
    command: Sequence[str | Path],
    *,
    stdin: str = "",
    env: Mapping[str, str] | None = None,
    timeout: int = 2 * TIMEOUT,
) -> str:
    """Returns the standard output of a command. If it fails, the error has both outputs."""
    line = shlex.join(map(str, command))
    try:
        result = subprocess.run(
            command, input=stdin, env=env, timeout=timeout, capture_output=True, text=True, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{line} did not finish in {timeout} s") from error
    if result.returncode != 0:
        raise Failure(f"{line} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def expect_equal(what: str, actual: T, expected: T) -> None:
    require(actual == expected, f"{what}: expected {expected!r}, got {actual!r}")


def expect_failure(what: str, action: Callable[[], object], reason: str) -> None:
    """Checks that an action fails, and that its output has the reason."""
    try:
        action()
    except Failure as error:
        # The first line is the command, which may have the same words.
        output = str(error).partition("\n")[2]
        require(reason in output, f"{what} failed, but not with {reason!r}: {error}")
    else:
        raise Failure(f"{what} succeeded, but should fail with {reason!r}")


def wait_for(what: str, observe: Callable[[], T], expected: T) -> None:
    """Polls until the observed value is the expected one. A failed observation is repeated."""

    def is_as_expected() -> bool:
        expect_equal(what, observe(), expected)
        return True

    wait_until(what, is_as_expected, TIMEOUT, interval=1, retry_on=(Failure,))
