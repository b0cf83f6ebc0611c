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
SYNC_ACCIDENTS = ["stall", "broken connections", "keeper killed"]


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


def sync_through_stalls(regions: Regions, keys: int) -> None:
    began = time.monotonic()
    early_peak = 0
    for second in range(SYNC_S):
        time.sleep(1)
        if regions.logged("initial sync complete"):
            break
        if not early_peak and regions.primary(NJ).call("DBSIZE") > keys / 4:
            early_peak = regions.keeper_peak_mib(NJ)
        if second % 57 == 3:
            with regions.link.cut():
                time.sleep(3)
    is_one = regions.logged("starting initial sync") == regions.logged("initial sync complete") == 1
    resumed = regions.logged("resuming initial sync")
    expect(is_one and resumed > 0, f"one sync in {time.monotonic() - began:.0f} s, resumed {resumed} times")
    peak = regions.keeper_peak_mib(NJ)
    expect(peak < 2 * early_peak, f"the keeper needs {early_peak} MiB for a quarter of the keys, and {peak} MiB for all")


def stalls(regions: Regions, options: argparse.Namespace) -> None:
    """an initial sync with a stall of 3 s each minute; partitions; a restart from append-only files"""
    regions.build(options.keys, has_aof=True)
    regions.join()
    with writing(regions) as writers:
        sync_through_stalls(regions, options.keys)
        with regions.link.cut():
            time.sleep(30)
        regions.crossing_time()
        time.sleep(5)
    regions.check_equal()
    for writer in writers:
        writer.check()
    expect(not regions.lost(), f"equal after a partition of 30 s, and these are listed as lost: {regions.lost()}")

    with regions.link.cut():
        regions.primary(BJ).call("RPUSH", "clash", "a list")
        time.sleep(5)
        regions.primary(NJ).call("HSET", "clash", "a", "hash")
    wait_for("the write that failed in the other region is listed", regions.lost)
    expect([entry["writes"] for entry in regions.lost()] == [1], "a write that is really lost is listed")

    site = random.Random(options.seed).choice([BJ, NJ])
    with writing(regions):
        restart_region(regions, site)
        for moment in [f"after the load of {POOLS[site]}", "during the next sync", "later in it"]:
            took = regions.crossing_time()
            expect(took < 10, f"new writes cross in {took:.1f} s {moment}")
            time.sleep(5)
        expect(not regions.is_synced(), "that sync is still running")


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
    """random accidents under writes; a second one strikes each sync"""
    chance = random.Random(options.seed)
    print("seed", options.seed)
    regions.build(options.keys, instances=2, has_aof=True)
    regions.join()

    def recover() -> None:
        regions.crossing_time()
        time.sleep(3)
        wait_for("status is OK", lambda: regions.is_synced() and regions.command("status").returncode == 0, SYNC_S, 2)

    recover()
    lost = regions.lost()
    end = time.monotonic() + 60 * options.minutes
    while (began := time.monotonic()) < end:
        accident, site = chance.choice(ACCIDENTS), chance.choice([BJ, NJ])
        print(f"{time.strftime('%T')} {accident} in {POOLS[site]}:", end=" ")
        with writing(regions) as writers:
            time.sleep(chance.uniform(10, 40))
            crashed_at = strike(regions, accident, site, chance)
            if accident == "region restarted":
                regions.crossing_time()
                second = chance.choice(SYNC_ACCIDENTS)
                print(f"{second} in its sync:", end=" ")
                time.sleep(chance.uniform(5, 20))
                strike(regions, second, chance.choice([BJ, NJ]), chance)
            recover()
        missing = sum(writer.check(crashed_at if writer.site == site else 0) for writer in writers)
        regions.check_equal()
        print(f"equal after {time.monotonic() - began:.0f} s, {missing} writes lost")
        known, lost = lost, regions.lost()
        if not crashed_at and (new := [entry for entry in lost if entry not in known]):
            raise Failure(f"nothing was lost, but this is listed: {new}")
    print(regions.command("lost").stdout)


SCENES = {scene.__name__: scene for scene in [speed, stalls, accidents]}
