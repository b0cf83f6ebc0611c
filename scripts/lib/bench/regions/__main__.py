"""Measures two regions with a link between them, in namespaces that the sections `regions` and `joined` have made."""

import json
import os
import sys

sys.path.insert(1, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))

import comeback
import joined
import places
import planned
import streams
import takeover

# Groups that a small machine moves without being busy.
FEW = 5


def parts_of_regions(binary, groups, tries):
    few = min(groups, FEW)
    return {f"switch of {few}": lambda: planned.measure(binary, few),
            f"switch of {groups}": lambda: planned.measure(binary, groups),
            f"takeover of {groups}": lambda: takeover.measure(binary, groups),
            "return": lambda: comeback.measure(binary, few, tries), "link": lambda: streams.measure(binary)}


def parts_of_joined(binary, groups, thousandths):
    return {"one pair": lambda: joined.measure(binary, thousandths / 1_000),
            f"{groups} quiet pairs": lambda: joined.quiet(binary, groups, thousandths / 1_000)}


def main():
    section, binary, groups, amount, file = sys.argv[1:]
    places.make()
    results = {}
    parts = {"regions": parts_of_regions, "joined": parts_of_joined}[section](binary, int(groups), int(amount))
    for name, measure in parts.items():
        results[name] = measure()
        print(f"    {name} measured", flush=True)
        with open(file, "w", encoding="utf-8") as text:
            json.dump(results, text)


main()
