"""The definition of a story."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from stories.deployment import Deployment
from stories.verdict import NO_TRADE_OFF, TradeOff

Steps = Callable[[Deployment], None]


@dataclass(frozen=True)
class Story:
    name: str
    summary: str
    steps: Steps
    trade_off: TradeOff
    """Against Sentinel, at equal settings."""
    defaults_trade_off: TradeOff
    """Against Sentinel, with no setting on either side."""
    earlier_defaults_trade_off: TradeOff
    """Against an earlier cfgserver, with no setting on either side."""
    rewrites_config: bool = True
    """If not, cfgserver has `config-rewrite no`, and under either system each instance restarts with its first redis.conf."""


STORIES: dict[str, Story] = {}


def name_of(steps: Callable[..., None]) -> str:
    return steps.__name__.replace("_", "-")


def summary_of(steps: Callable[..., None]) -> str:
    return (steps.__doc__ or "").partition("\n")[0].rstrip(".")


def story(trade_off: TradeOff = NO_TRADE_OFF, with_defaults: TradeOff = NO_TRADE_OFF,
          with_earlier_defaults: TradeOff = NO_TRADE_OFF) -> Callable[[Steps], Steps]:
    """Registers a function as a story. The first line of its docstring appears in the table."""

    def register(steps: Steps) -> Steps:
        name = name_of(steps)
        STORIES[name] = Story(name, summary_of(steps), steps, trade_off, with_defaults, with_earlier_defaults)
        return steps

    return register


def also_without_rewrites(steps: Steps) -> Steps:
    """Registers a story in which instances restart a second time, as NAME-no-rewrite. Goes above `@story`."""
    first = STORIES[name_of(steps)]
    name = f"{first.name}-no-rewrite"
    STORIES[name] = replace(first, name=name, summary=f"As `{first.name}`, with `config-rewrite no`", rewrites_config=False)
    return steps
