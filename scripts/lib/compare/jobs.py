"""Carries out the runs of a comparison concurrently."""

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

Run = TypeVar("Run")


def run_concurrently(runs: Sequence[Run], jobs: int, carry_out: Callable[[Run, threading.Event], None], stagger_s: float = 0) -> None:
    """Calls `carry_out` for each run, with an event that is set when the comparison is interrupted. The first runs start `stagger_s` apart."""
    cancelled = threading.Event()
    pool = ThreadPoolExecutor(jobs)
    try:
        futures = []
        for number, run in enumerate(runs):
            if 0 < number < jobs:
                time.sleep(stagger_s)
            futures.append(pool.submit(carry_out, run, cancelled))
        for future in futures:
            future.result()
    finally:
        cancelled.set()
        pool.shutdown(cancel_futures=True)
