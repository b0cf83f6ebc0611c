"""Runs an example of docs/start/connect.md, and writes with the client that it defines.

Arguments: the library, the source of the example. A task of Celery counts as written once the worker has run it.
"""

import itertools
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from report import PAUSE_S, end_with_standard_input, report


def repeat(action: Callable[[int], object]) -> None:
    for value in itertools.count(1):
        try:
            action(value)
        except Exception as error:
            report(failed=value, why=repr(error))
        time.sleep(PAUSE_S)


def run_redis_py(save: Callable[[str, int], None]) -> None:
    def write(value: int) -> None:
        save("of-redis-py", value)
        report(wrote=value)

    repeat(write)


def run_celery(app: Any) -> None:
    from celery.signals import worker_ready

    @app.task
    def job(value: int) -> None:
        report(wrote=value)

    @worker_ready.connect
    def produce(**_: object) -> None:
        threading.Thread(target=repeat, args=[job.delay], daemon=True).start()

    # The reports need the real standard output.
    app.conf.worker_redirect_stdouts = False
    # The pool "solo" starts no child process that could outlive the test.
    app.worker_main(["--quiet", "worker", "--pool", "solo"])


threading.Thread(target=end_with_standard_input, daemon=True).start()
library, source = sys.argv[1:]
names: dict[str, Any] = {}
exec(source, names)
if library == "Celery":
    run_celery(names["app"])
else:
    run_redis_py(names["save"])
