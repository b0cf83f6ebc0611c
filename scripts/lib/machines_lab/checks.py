"""Assertions, and waiting for a condition."""

import time
from collections.abc import Callable

PATIENCE_SECONDS = 120


class Failure(Exception):
    """Ends a scene."""


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        expect(time.monotonic() < deadline, f"timed out after {PATIENCE_SECONDS} s waiting until {what}")
        time.sleep(0.3)
