"""The stories in which nothing is broken. After the last step, the groups get time to recover, and the harm is counted.

A story never branches on the system under test. Its durations are those of real accidents, and do not scale with a setting."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from healthy import slow_work
from healthy.fleet import SERVER_HOSTS, Fleet
from healthy.group import Group
from stories.story import name_of, summary_of
from stories.verdict import NO_TRADE_OFF, TradeOff

Steps = Callable[[Fleet], None]


@dataclass(frozen=True)
class Story:
    summary: str
    steps: Steps
    trade_off: TradeOff


STORIES: dict[str, Story] = {}

# The costly length of an outage: it ends just before TCP retransmits, after 12.6 s, so that queued writes reach the old primary first.
LONG_SILENCE_S = 12.4
# The limits allow one failover, and the loss of the writes that were queued meanwhile. Each replica may need a full resync.
SILENT_HOST = TradeOff(
    "A single host that is silent for over 5 s looks like a lost one, so cfgserver replaces its primary, where Sentinel waits for 30 s. "
    "The old primary may still acknowledge writes when it returns, above all those that a client without timeouts has queued.",
    extra_harm={"failovers": 1, "full_resyncs": 2, "changed_files": 3, "lost_with_timeouts": 10, "lost_pipelined": 160})


def story(trade_off: TradeOff = NO_TRADE_OFF) -> Callable[[Steps], Steps]:
    """Registers a function as a story. The first line of its docstring appears in the table."""

    def register(steps: Steps) -> Steps:
        STORIES[name_of(steps)] = Story(summary_of(steps), steps, trade_off)
        return steps

    return register


def repeat(job: Callable[[Group, float], None], group: Group) -> None:
    """Keeps the primary busy for over 30 s in all, so that a system which adds the jobs up fails."""
    for _round in range(5):
        job(group, 7)
        time.sleep(3)


@story()
def left_alone(fleet: Fleet) -> None:
    """A group is added, and nothing happens for half a minute."""
    fleet.start()
    time.sleep(30)


# --- the primary is busy ---


@story()
def slow_command(fleet: Fleet) -> None:
    """A write blocks the primary for 7 s."""
    slow_work.command(fleet.start(), 7)


@story()
def very_slow_command(fleet: Fleet) -> None:
    """A write blocks the primary for 25 s."""
    slow_work.command(fleet.start(), 25)


@story()
def slow_commands(fleet: Fleet) -> None:
    """Five writes block the primary for 7 s each, 3 s apart."""
    repeat(slow_work.command, fleet.start())


@story()
def slow_reading_script(fleet: Fleet) -> None:
    """A script that only reads runs for 15 s."""
    slow_work.reading_script(fleet.start(), 15)


@story()
def slow_reading_scripts(fleet: Fleet) -> None:
    """Five scripts that only read run for 7 s each, 3 s apart."""
    repeat(slow_work.reading_script, fleet.start())


@story()
def slow_writing_script(fleet: Fleet) -> None:
    """A script writes, and then runs for 15 s."""
    slow_work.writing_script(fleet.start(), 15)


@story()
def slow_writing_scripts(fleet: Fleet) -> None:
    """Five scripts write, and then run for 7 s each, 3 s apart."""
    repeat(slow_work.writing_script, fleet.start())


@story()
def slow_save(fleet: Fleet) -> None:
    """`SAVE` blocks the primary for 10 s."""
    slow_work.save(fleet.start(), 10)


@story()
def slow_fsync(fleet: Fleet) -> None:
    """The disk of a primary with `appendfsync always` stalls for 10 s."""
    group = fleet.start(config=["appendfsync always"], launcher=slow_work.build_slow_disk(fleet.workspace))
    slow_work.fsync(group, 10)


# --- hosts are silent ---


@story()
def short_host_blip(fleet: Fleet) -> None:
    """The primary's host is disconnected for 4 s."""
    fleet.start()
    fleet.disconnect([fleet.primary_host], 4)


@story(SILENT_HOST)
def long_host_blip(fleet: Fleet) -> None:
    """The primary's host is disconnected for 12 s."""
    fleet.start()
    fleet.disconnect([fleet.primary_host], LONG_SILENCE_S)


@story()
def network_blips(fleet: Fleet) -> None:
    """The whole network is down five times for 8 to 12 s, under six groups with one replica."""
    # A needless failover is a race between reconnections, which one group and one outage would rarely lose.
    fleet.start(groups=6, instances=2)
    for seconds in (8, 12, 9, 11, 10):
        fleet.disconnect(SERVER_HOSTS, seconds)
        time.sleep(8)


@story()
def short_machine_pause(fleet: Fleet) -> None:
    """The primary's machine is paused for 4 s."""
    fleet.start()
    fleet.pause([fleet.primary_host], 4)


@story(SILENT_HOST)
def long_machine_pause(fleet: Fleet) -> None:
    """The primary's machine is paused for 12 s."""
    fleet.start()
    fleet.pause([fleet.primary_host], LONG_SILENCE_S)


@story()
def all_machines_paused(fleet: Fleet) -> None:
    """All machines but the clients' are paused for 8 s and for 20 s, under three groups."""
    fleet.start(groups=3)
    for seconds in (8, 20):
        fleet.pause(SERVER_HOSTS, seconds)
        time.sleep(8)
