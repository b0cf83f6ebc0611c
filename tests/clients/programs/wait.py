"""Writes with a function `set_confirmed` for redis-py, with or without asyncio.

Arguments: the source of the function, the group, the prefix of the keys, the ports of the nodes.
"""

import asyncio
import inspect
import itertools
import sys
import threading
from typing import Any

import redis
import redis.asyncio

from report import PAUSE_S, end_with_standard_input, report


async def main() -> None:
    source, group, prefix, *ports = sys.argv[1:]
    names: dict[str, Any] = {"redis": redis}
    exec(source, names)
    set_confirmed = names["set_confirmed"]
    is_async = inspect.iscoroutinefunction(set_confirmed)
    library = redis.asyncio if is_async else redis
    sentinel = library.Sentinel([("127.0.0.1", int(port)) for port in ports])
    primary = sentinel.master_for(group)
    for value in itertools.count(1):
        try:
            call = set_confirmed(primary, f"{prefix}{value}", str(value))
            if is_async:
                await call
            report(wrote=value)
        except redis.RedisError as error:
            report(failed=value, why=repr(error))
        await asyncio.sleep(PAUSE_S)


threading.Thread(target=end_with_standard_input, daemon=True).start()
asyncio.run(main())
