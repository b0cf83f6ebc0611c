"""Measures the speed and cost of cfgserver and Redis Sentinel in the same run."""

import argparse
import json
import os
import platform
import signal
import sys
import time

sys.path.insert(1, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

import at_rest
import fanout
import fleet_file
import forward
import keeper
import limits
import lookups
import monitoring
import plot
import pools
import proxy
import raft
import regions
import resharding
import snapshots
import storm
import table
from scene import Baseline, Cfgserver, Sentinel
from servers.processes import say
from servers.resp import Closed

SECTIONS = {"lookups": lookups.measure, "lists": lookups.lists, "fanout": fanout.measure, "limits": limits.measure,
            "pools": pools.measure, "fleet-file": fleet_file.measure, "monitoring": monitoring.measure,
            "rest": at_rest.measure, "storm": storm.measure, "pauses": storm.pauses, "writes": raft.writes,
            "leader-loss": raft.leader_loss, "recovery": raft.recovery, "regions": regions.measure, "keeper": keeper.measure,
            "joined": regions.measure_joined, "proxy": proxy.measure, "forward": forward.measure, "resharding": resharding.measure,
            "snapshots": snapshots.measure}
# Factors for counts and durations with --quick and --smoke.
QUICK, SMOKE = 0.2, 0.005


class Given(argparse.Namespace):
    """The options of the command line."""

    def scaled(self, count):
        """Returns a smaller count or duration for --quick and --smoke."""
        return max(1, int(count * self.scale)) if self.scale < 1 else count


def arguments():
    parser = argparse.ArgumentParser(prog="scripts/bench", description=__doc__)
    parser.add_argument("--measure", action="append", choices=list(SECTIONS), help="measure only this section (repeatable)")
    parser.add_argument("--only", choices=[Sentinel.name, Cfgserver.name], help="measure one of the two")
    parser.add_argument("--groups", type=sizes, default=None, metavar="N,N",
                        help="fleet sizes for rest (default 1,1000; 5000 needs 20,000 file descriptors per process), "
                        "and for regions and joined (default 200, of real Redis servers)")
    parser.add_argument("--storm-groups", type=sizes, default=None, metavar="N,N",
                        help="fleet sizes for storm and pauses (default 1,50,200,1000)")
    parser.add_argument("--deeds", dest="actions", type=actions, default=storm.ACTIONS, metavar="ACTION,ACTION",
                        help="kinds of failover in a storm (default kill,hang,planned)")
    parser.add_argument("--runs", type=int, default=None, help="number of measurements of each rate (default 3)")
    parser.add_argument("--changes", type=int, default=None,
                        help="number of changes before the restart in recovery (default 1,000,000)")
    parser.add_argument("--minutes", type=float, default=90, help="give up after this long (default 90)")
    parser.add_argument("--quick", action="store_true", help="measure a fifth of the usual counts, once, with small fleets")
    parser.add_argument("--smoke", action="store_true", help="only check that every section works")
    parser.add_argument("--raw", default=None, help="file for the raw numbers (default: target/bench/<time>.json); "
                        "the plot is the same name with .svg")
    parser.add_argument("--binary", default=None, help="the cfgserver to measure (default: built here)")
    parser.add_argument("--baseline", default=None, metavar="FILE",
                        help="compare with this cfgserver, such as an earlier release, instead of Redis Sentinel")
    parser.add_argument("--time-limits", action="store_true",
                        help="instead, run the tests that have limits on wall time, one at a time, and enforce those limits")
    parser.add_argument("--no-install", action="store_true", help="install no packages")
    parser.add_argument("--load", default=None, help=argparse.SUPPRESS)
    given = parser.parse_args(namespace=Given())
    given.scale = SMOKE if given.smoke else QUICK if given.quick else 1
    given.storm_all = given.scale == 1
    given.region_groups = given.groups
    short = [[2], [3], 1, 200, [3]] if given.smoke else [[100], [50], 1, 20_000, [20]] if given.quick else None
    usual = short or [[1, 1000], [1, 50, 200, 1000], 3, 1_000_000, [200]]
    for name, value in zip(["groups", "storm_groups", "runs", "changes", "region_groups"], usual):
        if getattr(given, name) is None:
            setattr(given, name, value)
    # Sentinel needs a minute to start with a thousand groups.
    given.start_limit_s = 600
    return given


def sizes(text):
    return [int(size) for size in text.split(",")]


def actions(text):
    found = text.split(",")
    if not set(found) <= set(storm.ACTIONS):
        raise argparse.ArgumentTypeError(f"{text}: choose from {', '.join(storm.ACTIONS)}")
    return found


def give_up(*_):
    raise KeyboardInterrupt


def main():
    given = arguments()
    Cfgserver.binary, Baseline.binary = given.binary, given.baseline
    planes = [plane for plane in [Baseline if given.baseline else Sentinel, Cfgserver] if given.only in (None, plane.name)]
    raw = given.raw or time.strftime("target/bench/%Y%m%d-%H%M%S.json")
    os.makedirs(os.path.dirname(raw) or ".", exist_ok=True)
    # These signals raise an exception, so that all started processes are ended.
    for number in [signal.SIGALRM, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, give_up)
    signal.alarm(int(given.minutes * 60))
    # Some sections also measure the limit of the machine and the client.
    results, failed = {name: {} for name in [*(plane.name for plane in planes), "limit"]}, []
    try:
        for name, measure in SECTIONS.items():
            if name in (given.measure or SECTIONS):
                found = {whose: measures.setdefault(name, {}) for whose, measures in results.items()}
                once(name, measure, planes, given, found, failed)
    except KeyboardInterrupt:
        failed.append("interrupted before everything was measured")
    finally:
        signal.alarm(0)
        with open(raw, "w", encoding="utf-8") as file:
            facts = {"machine": platform.platform(), "cpus": os.cpu_count(), "runs": given.runs, "results": results}
            json.dump(facts, file, indent=1)
    print()
    print("\n".join(table.lines(results)))
    picture = os.path.splitext(raw)[0] + ".svg"
    if plot.write(picture, results):
        print(f"plot: {picture}")
    print(f"raw numbers: {raw}")
    for failure in failed:
        print(f"failed: {failure}")
    return 1 if failed else 0


def once(name, measure, planes, given, found, failed):
    """Runs one section, which fills `found`. Adds a line to `failed` if it ends early."""
    say(f"measuring {name}")
    started = time.monotonic()
    try:
        measure(planes, given, found)
    except (RuntimeError, OSError, Closed) as error:  # a TimeoutError is an OSError
        failed.append(f"{name}: {error}")
        say(f"    failed: {error}")
        return
    say(f"    {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    sys.exit(main())
