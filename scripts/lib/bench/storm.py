"""Measures failovers of many groups at once: killed, hung or planned; and pauses that must cause none."""

import random
import select
import statistics
import time

from scene import Scene, name_of
from servers.processes import say, wait_until
from servers.resp import Closed, Connection, call, fields

DOWN_AFTER_MS = 3_000
LIMIT_SECONDS = 150
HEALTHY_SECONDS = 60
# Both systems request INFO every ten seconds. After this time they know the present offsets of their replicas.
SETTLE_SECONDS = 10
PAUSE_SECONDS = 0.99 * DOWN_AFTER_MS / 1000
PAUSES = 20
PAUSED_AT_ONCE = 50
ACTIONS = ["kill", "hang", "planned"]


def measure(planes, given, results):
    for groups in given.storm_groups:
        for plane in planes:
            with Scene(plane, groups, DOWN_AFTER_MS, given.start_limit_s) as scene:
                time.sleep(given.scaled(SETTLE_SECONDS))
                for name, numbers, action in plan(groups, given):
                    wait_healthy(scene)
                    keep(results, scene, name, storm(scene, numbers, action))
                    scene.fleet.command("REVIVE", "ALL")
            if given.storm_all and groups > 1:
                with Scene(plane, groups, DOWN_AFTER_MS, given.start_limit_s) as scene:
                    time.sleep(given.scaled(SETTLE_SECONDS))
                    keep(results, scene, "all, kill", storm(scene, range(groups), "kill"))


def pauses(planes, given, results):
    """Hangs the primaries for a little less than down-after: in turns, and then all at once.

    The latter is an expected failure on two cores. A simulated fleet needs hundreds of milliseconds to answer for a thousand
    primaries, so that "longest ms" exceeds down-after, and some groups fail over."""
    for groups in given.storm_groups:
        firsts = [turn * PAUSED_AT_ONCE % groups for turn in range(given.scaled(PAUSES))]
        series = {"in turns": [range(first, min(first + PAUSED_AT_ONCE, groups)) for first in firsts]}
        if groups > PAUSED_AT_ONCE:
            series["all at once (expected to fail if longer than down-after)"] = [range(groups)] * given.scaled(PAUSES // 2)
        for plane in planes:
            with Scene(plane, groups, DOWN_AFTER_MS, given.start_limit_s) as scene:
                time.sleep(given.scaled(SETTLE_SECONDS))
                for name, turns in series.items():
                    before = replaced(scene)
                    longest_ms = max(pause(scene, numbers) for numbers in turns)
                    keep(results, scene, name, {"longest ms": longest_ms, "groups failed over": replaced(scene) - before})


def replaced(scene):
    """Counts the groups that have failed over."""
    entries = map(fields, call(scene.plane.ports[0], "SENTINEL", "MASTERS", timeout=30))
    return sum(entry["config-epoch"] != "0" for entry in entries)


def pause(scene, numbers):
    """Returns the longest wait for a reply in milliseconds, after a failover would have had time to happen."""
    chosen = f"{numbers[0]}-{numbers[-1]}"
    sample = numbers[::max(1, len(numbers) // PAUSED_AT_ONCE)]
    witnesses = [Connection(scene.fleet.port, host=scene.fleet.address(number)) for number in sample]
    started = time.monotonic()
    scene.fleet.command("HANG", "PRIMARIES", chosen)
    for witness in witnesses:
        witness.send("PING")
    time.sleep(max(0, started + PAUSE_SECONDS - time.monotonic()))
    scene.fleet.command("REVIVE", "PRIMARIES", chosen)
    for witness in witnesses:
        witness.receive()
    paused_ms = round((time.monotonic() - started) * 1000, 1)
    for witness in witnesses:
        witness.close()
    time.sleep(1 + random.random())
    return paused_ms


def plan(groups, given):
    """The storms on one fleet. Each has groups of its own, because Sentinel waits minutes between two failovers of a group."""
    if groups == 1:
        return [("one, kill", range(1), "kill")]
    storms, first = [], 0
    for share, count in {"one": 1, "10 %": max(1, groups // 10)}.items():
        for action in given.actions:
            storms.append((f"{share}, {action}", range(first, first + count), action))
            first += count
    return [storm for storm in storms if storm[1].stop <= groups]


def keep(results, scene, name, found):
    name = f"{scene.groups} groups, {name}"
    results[scene.plane.name][name] = found
    say(f"    {scene.plane.name}: {name}: " + ", ".join(f"{what} {value}" for what, value in found.items()))


def wait_healthy(scene):
    """Waits until every replica is in sync and every node sees it."""
    wait_until("the fleet is healthy", HEALTHY_SECONDS,
               lambda: scene.fleet.numbers("STATUS")["groups-well"] == scene.groups or time.sleep(0.2))
    for port in scene.plane.ports:
        wait_until(f"{scene.plane.name} on {port} sees all replicas", HEALTHY_SECONDS, lambda: scene.known(port))


def storm(scene, numbers, action):
    """Returns the milliseconds from the action to +switch-master, on the first and on the last node that published it."""
    subscribers = [Subscriber(port) for port in scene.plane.ports]
    poll = select.poll()
    by_number = {subscriber.connection.fileno(): subscriber for subscriber in subscribers}
    for number in by_number:
        poll.register(number, select.POLLIN)
    names = {name_of(number) for number in numbers}
    started = time.monotonic()
    begin(scene, numbers, action)
    while any(not names <= subscriber.switches.keys() for subscriber in subscribers) and time.monotonic() < started + LIMIT_SECONDS:
        for number, _ in poll.poll(100):
            by_number[number].read(started)
    for subscriber in subscribers:
        subscriber.connection.close()
    times_of = {name: [subscriber.switches[name] for subscriber in subscribers if name in subscriber.switches] for name in names}
    first = sorted(min(times) for times in times_of.values() if times)
    everywhere = sorted(max(times) for times in times_of.values() if len(times) == len(subscribers))
    if not first:
        raise TimeoutError(f"no switch within {LIMIT_SECONDS} s")
    return {
        "first ms": first[0], "median ms": statistics.median(first), "last ms": first[-1],
        "last node published ms": everywhere[-1] if len(everywhere) == len(names) else None,
        "not switched": len(names) - len(first), "others switched": len(set().union(*(subscriber.switches for subscriber in subscribers)) - names),
    }


def begin(scene, numbers, action):
    if action == "planned":
        connection = Connection(scene.plane.ports[0], 60)
        for number in numbers:
            connection.send("SENTINEL", "FAILOVER", name_of(number))
        # Kept open, because closing it could cancel commands. The events show the result, so the replies are not read.
        scene.planned = connection
        return
    changed = scene.fleet.command(action.upper(), "PRIMARIES", f"{numbers.start}-{numbers.stop - 1}")
    if changed != len(numbers):
        raise RuntimeError(f"only {changed} of {len(numbers)} primaries were running")


class Subscriber:
    """Subscribes to +switch-master on one node."""

    def __init__(self, port):
        self.connection = Connection(port, 10)
        self.switches = {}
        self.connection.send("SUBSCRIBE", "+switch-master")
        while not self.connection.receive():
            pass

    def read(self, started):
        at = round((time.monotonic() - started) * 1000, 1)
        try:
            messages = self.connection.receive()
        except Closed as error:
            raise RuntimeError(f"a subscriber was closed: {error}") from error
        for message in messages:
            if message[0] == "message":
                self.switches.setdefault(message[2].split(" ")[0], at)
