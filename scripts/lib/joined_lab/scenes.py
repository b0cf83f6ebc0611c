"""The scenes. Each prints its figures, and raises Failure if a promise does not hold."""

import argparse
import random
import signal
import subprocess
import time

from joined_lab.link import BJ, NJ
from joined_lab.regions import POOLS, Client, Failure, Regions, encode, wait_for
from joined_lab.writer import writing

SYNC_S = 1800
ACCIDENTS = ["stall", "partition", "broken connections", "keeper killed", "node killed", "switchover", "primary killed", "region restarted"]


def expect(holds: bool, what: str) -> None:
    print(f"{'ok    ' if holds else 'FAILED'} {what}")
    if not holds:
        raise Failure(what)


def restore_rate(regions: Regions, keys: int) -> float:
    """Pipes prepared RESTOREs into the empty region, and empties it again."""
    dump = regions.primary(BJ).call("DUMP", "session:1")
    commands = b"".join(encode("RESTORE", f"session:{number}", 0, dump) for number in range(keys))
    regions.link.enter(NJ)
    began = time.monotonic()
    subprocess.run(["redis-cli", "-h", NJ, "--pipe"], input=commands, capture_output=True, check=True)
    rate = keys / (time.monotonic() - began)
    regions.primary(NJ).call("FLUSHALL")
    return rate


def restart_region(regions: Regions, site: str) -> None:
    """Returns when its primary has loaded its append-only file."""
    port = regions.primary_port(site)
    names = [str(other) for other in regions.ports if other != port] + [str(port), "keeper"]
    for name in names:
        regions.stop(site, name, signal.SIGTERM)
    for name in reversed(names):
        regions.start(site, name)
    wait_for("the load", lambda: Client(regions.link, site, port).call("DBSIZE"), 600)


def speed(regions: Regions, options: argparse.Namespace) -> None:
    """the rate of an initial sync, beside that of piped RESTOREs"""
    regions.build(options.keys)
    limit = restore_rate(regions, options.keys)
    regions.join()
    with writing(regions) as writers:
        rate = options.keys / wait_for("the sync", lambda: regions.logged("initial sync complete"), SYNC_S)
    print(f"{rate:.0f} keys/s, {rate / limit:.2f} of the limit of {limit:.0f}; keeper {regions.keeper_peak_mib(NJ)} MiB")
    print("99th percentile of clients:", ", ".join(f"{POOLS[writer.site]} {writer.p99_ms():.1f} ms" for writer in writers))
    regions.check_equal()


def stalls(regions: Regions, options: argparse.Namespace) -> None:
    """an initial sync with a stall of 3 s each minute; a partition; a restart from append-only files"""
    regions.build(options.keys, has_aof=True)
    regions.join()
    began = time.monotonic()
    with writing(regions) as writers:
        for second in range(SYNC_S):
            time.sleep(1)
            if regions.logged("initial sync complete"):
                break
            if second % 57 == 3:
                with regions.link.cut():
                    time.sleep(3)
        is_one = regions.logged("starting initial sync") == regions.logged("initial sync complete") == 1
        resumed = regions.logged("resuming initial sync")
        expect(is_one, f"one sync in {time.monotonic() - began:.0f} s, resumed {resumed} times; keeper {regions.keeper_peak_mib(NJ)} MiB")
        with regions.link.cut():
            time.sleep(30)
        regions.crossing_time()
        time.sleep(5)
    regions.check_equal()
    for writer in writers:
        writer.check()
    lost = regions.command("lost").stdout.strip()
    expect(lost.startswith("No lost writes"), f"equal after a partition of 30 s: {lost}")
    with writing(regions):
        restart_region(regions, NJ)
        for moment in ["after the load", "during the next sync", "later in it"]:
            took = regions.crossing_time()
            expect(took < 10, f"new writes cross in {took:.1f} s {moment}")
            time.sleep(5)


def strike(regions: Regions, accident: str, site: str, chance: random.Random) -> float:
    """Returns when a Redis was killed, or 0."""
    crashed_at = 0.0
    if accident in ("stall", "partition"):
        with regions.link.cut():
            time.sleep(3 if accident == "stall" else chance.uniform(10, 40))
    elif accident == "broken connections":
        regions.primary(site).call("CLIENT", "KILL", "TYPE", "normal")
    elif accident == "switchover":
        done = regions.command("switchover", f"{POOLS[site]}-s1", "--yes")
        if done.returncode:
            raise Failure(done.stdout + done.stderr)
    elif accident == "region restarted":
        restart_region(regions, site)
    else:
        name = str(regions.primary_port(site)) if accident == "primary killed" else accident.split()[0]
        regions.stop(site, name)
        if accident == "primary killed":
            crashed_at = time.monotonic()
        time.sleep(chance.uniform(5, 20))
        regions.start(site, name)
    return crashed_at


def accidents(regions: Regions, options: argparse.Namespace) -> None:
    """random accidents under writes, one at a time"""
    chance = random.Random(options.seed)
    print("seed", options.seed)
    regions.build(options.keys, instances=2, has_aof=True)
    regions.join()

    def recover() -> None:
        regions.crossing_time()
        time.sleep(3)
        wait_for("status is OK", lambda: regions.is_synced() and regions.command("status").returncode == 0, SYNC_S, 2)

    recover()
    end = time.monotonic() + 60 * options.minutes
    while (began := time.monotonic()) < end:
        accident, site = chance.choice(ACCIDENTS), chance.choice([BJ, NJ])
        print(f"{time.strftime('%T')} {accident} in {POOLS[site]}:", end=" ")
        with writing(regions) as writers:
            time.sleep(chance.uniform(10, 40))
            crashed_at = strike(regions, accident, site, chance)
            recover()
        missing = sum(writer.check(crashed_at if writer.site == site else 0) for writer in writers)
        regions.check_equal()
        print(f"equal after {time.monotonic() - began:.0f} s, {missing} writes lost")
    print(regions.command("lost").stdout)


SCENES = {scene.__name__: scene for scene in [speed, stalls, accidents]}
