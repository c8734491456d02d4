"""Polls for a condition, with a deadline and a reason, in place of fixed sleeps."""

import contextlib
import http.client
import sys
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

T = TypeVar("T")

# What a request raises while its server starts: no connection, or a response that is still incomplete.
STARTUP_ERRORS = (OSError, http.client.HTTPException, ValueError, KeyError)


class Failure(Exception):
    """The tested system did not behave as expected. Any other exception is a bug of the suite."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def wait_until(
    what: str,
    probe: Callable[[], T | None],
    timeout: float = 60,
    interval: float = 0.02,
    retry_on: tuple[type[Exception], ...] = STARTUP_ERRORS,
) -> T:
    """Returns the first true result of `probe`. Times are in seconds.

    An exception in `retry_on` counts as a false result, and is reported if the timeout expires.
    """
    deadline = time.monotonic() + timeout
    while True:
        detail = ""
        try:
            if result := probe():
                return result
        except retry_on as error:
            detail = f": {error}"
        require(time.monotonic() < deadline, f"{what}: not within {timeout:.0f} s{detail}")
        time.sleep(interval)


@contextlib.contextmanager
def exit_on_failure() -> Iterator[None]:
    """Ends the program with the message of a `Failure`, instead of a traceback."""
    try:
        yield
    except Failure as failure:
        sys.exit(str(failure))
