"""The faults, one for each row of the table."""

from collections.abc import Callable
from dataclasses import dataclass

from defaults.deployment import DefaultDeployment
from stories.deployment import RESTART_DELAY_S, SLOW_LOAD_S


@dataclass(frozen=True)
class Fault:
    name: str
    summary: str
    target_s: float
    """The most that any run of cfgserver may spend without writes."""
    inject: Callable[[DefaultDeployment], None]
    is_bound_by_sentinel: bool = False
    """No run of cfgserver may take longer than the slowest run of Sentinel either."""


def kill_and_restart(d: DefaultDeployment) -> None:
    d.primary.kill()
    d.sleep(RESTART_DELAY_S)
    d.start_with_slow_load(d.primary)


def restart_in_order(d: DefaultDeployment) -> None:
    d.primary.shut_down()
    d.start_with_slow_load(d.primary)


FAULTS = {fault.name: fault for fault in [
    Fault("killed", "is killed", 2, lambda d: d.primary.kill()),
    Fault("killed-and-restarted", f"is killed, restarts at once, and loads for {SLOW_LOAD_S} s", 3, kill_and_restart),
    Fault("systemctl-restart", f"gets `systemctl restart`, and loads for {SLOW_LOAD_S} s", 3, restart_in_order),
    Fault("hung", "hangs", 33, lambda d: d.primary.pause(), is_bound_by_sentinel=True),
    Fault("host-lost", "is lost with its host, and with the leader or a Sentinel", 7, DefaultDeployment.lose_host),
]}
