"""The definition of a story."""

from collections.abc import Callable
from dataclasses import dataclass

from stories.deployment import Deployment
from stories.verdict import NO_TRADE_OFF, TradeOff

Steps = Callable[[Deployment], None]


@dataclass(frozen=True)
class Story:
    name: str
    summary: str
    steps: Steps
    trade_off: TradeOff
    defaults_trade_off: TradeOff
    """A cost that only the timings of `cfgserver init` have."""


STORIES: dict[str, Story] = {}


def story(trade_off: TradeOff = NO_TRADE_OFF, with_defaults: TradeOff = NO_TRADE_OFF) -> Callable[[Steps], Steps]:
    """Registers a function as a story. The first line of its docstring appears in the table."""

    def register(steps: Steps) -> Steps:
        name = steps.__name__.replace("_", "-")
        STORIES[name] = Story(name, (steps.__doc__ or "").partition("\n")[0].rstrip("."), steps, trade_off, with_defaults)
        return steps

    return register
