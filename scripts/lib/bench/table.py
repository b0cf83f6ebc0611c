"""Prints the results of both systems, their ratio, and the limit of the machine and the client if it was measured."""

import statistics


def number(value):
    if value is None:
        return "-"
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def middle(value):
    """The median of a list, the number itself otherwise."""
    if isinstance(value, list):
        return statistics.median(value) if value else None
    return value


def shown(value):
    if isinstance(value, list) and len(value) > 1:
        return f"{number(middle(value))} ({number(min(value))}-{number(percentile_99(value))})"
    return number(middle(value))


def flat(measures):
    """Yields name and value of every figure, in the order of measurement."""
    for name, value in measures.items():
        if isinstance(value, dict):
            for inner, figure in flat(value):
                yield f"{name}: {inner}", figure
        else:
            yield name, value


def lines(results):
    figures = {plane: dict(flat(measures)) for plane, measures in results.items()}
    other = "baseline" if "baseline" in figures else "redis-sentinel"
    theirs, ours = figures.get(other, {}), figures.get("cfgserver", {})
    limits = figures.get("limit", {})
    names = list(dict.fromkeys([*theirs, *ours]))
    out = [f"{'median (lowest-p99)':<52} {other:>26} {'cfgserver':>26} {'ratio':>7} {'limit':>9}"]
    for name in names:
        their, our = middle(theirs.get(name)), middle(ours.get(name))
        ratio = f"{our / their:.2f}" if their and our is not None else "-"
        out.append(f"{name:<52} {shown(theirs.get(name)):>26} {shown(ours.get(name)):>26} {ratio:>7} {number(middle(limits.get(name))):>9}")
    return out


def percentile_99(values):
    """The 99th percentile; of fewer than 100 values, the highest."""
    return sorted(values)[min(len(values) - 1, len(values) * 99 // 100)]
