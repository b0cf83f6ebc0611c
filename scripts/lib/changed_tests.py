"""Selects the tests that changed files can affect, for `scripts/test --changed`.

Reads paths from standard input. Prints a nextest filter, then `yes` or `no` for building the simulators. Says on standard error
what is left out.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Iterable

FOLDERS = ("core", "tools", "proxies", "redis_cluster", "regions", "containers")  # of tests/it
BINARIES = ("clients", "hosts", "sim")
SUITES = frozenset(FOLDERS + BINARIES)


def users_of(folder: str) -> set[str]:
    """Returns the folders of tests/it that import fixtures from this one."""
    sources = {other: Path("tests/it", other).rglob("*.rs") for other in FOLDERS}
    return {other for other, files in sources.items() if any(f"crate::{folder}::" in file.read_text() for file in files)}


# The suites, or their modules, that a path affects, beside the tests of its crate and that crate's dependants. Every pattern that matches counts, and a
# path that matches none affects everything.
AFFECTS = {
    r"src/agent/": {"proxies", "regions::local_reads", "core::coordinated_real::drained", "hosts::guides"},
    r"src/keeper/": {"regions"},
    r"src/relay/": {"regions", "sim"},
    r"src/supervisor/": {"containers", "core::confirmed_writes"},
    r"src/fake-fleet/": {"core"},
    r"src/ctl/": {"tools"},
    r"src/ctl/src/manage": {"core::confirmed_writes", "hosts::guides"},
    r"src/ctl/src/(fleet_file|status)": {"hosts::guides", "clients::ansible", "redis_cluster::shapes"},
    r"src/ctl/src/changes": {"core::coordinated_real::(by_command|drained)"},
    r"src/ctl/src/changes(\.rs|/(run|options))": {"proxies", "redis_cluster", "regions"},
    r"src/ctl/src/lost": {"core::lost_writes", "regions"},
    r"src/ctl/.*redis_cluster": {"redis_cluster"},
    r"src/ctl/.*(region|joined)": {"regions"},
    r"src/ctl/.*(prox|pools|split|drain)": {"proxies"},
    r"src/[^/]+/tests/": set(),
    r"tests/sim/": {"sim"},
    r"tests/hosts/": {"hosts"},
    r"tests/clients/": {"clients", "regions"},
    r"(docs/|README\.md$)": {"tools", "core", "hosts"},
    r"docs/(operations/(ansible|confirmed-writes)|security/authentication)\.md": {"clients"},
    r"docs/internals/(testing|known-limits)\.md": {"sim"},
    **{rf"tests/it/{folder}[/.]": {folder} | users_of(folder) for folder in FOLDERS},
}
# Crates whose tests compare the manual with the code.
READ_THE_MANUAL = {"cfgserver-api", "cfgserver-cli", "cfgserver-ctl", "cfgserver-failover", "cfgserver-model", "cfgserver-node"}
# These hold for every part of the program.
ALWAYS = {"tools::(interface|leaks|log_fields|logins|other_servers|released_state|sources|tables)", "core::fuzzed::the_corpus"}


def dependants() -> dict[str, set[str]]:
    """Returns the crates that depend on each crate directly."""
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--offline", "--format-version=1"])
    packages = json.loads(metadata)["packages"]
    return {
        package["name"]: {other["name"] for other in packages if any(one["name"] == package["name"] for one in other["dependencies"])}
        for package in packages
    }


def with_dependants(crates: Iterable[str], above: dict[str, set[str]]) -> set[str]:
    found: set[str] = set()
    pending = [crate for crate in crates if crate in above]
    while pending:
        crate = pending.pop()
        pending.extend(above[crate] - found)
        found.add(crate)
    return found


def term_for(suite: str) -> str:
    """Returns the nextest filter for a suite, or for some of its modules."""
    binary, _, module = suite.partition("::")
    if binary not in BINARIES:
        return f"binary_id(cfgserver::it) & test(/^{suite}/)"
    return f"binary(={binary}) & test(/^{module}/)" if module else f"binary(={binary})"


def main() -> None:
    above = dependants()
    suites: set[str] = set()
    crates: set[str] = set()
    for path in sys.stdin.read().splitlines():
        matches = [affected for pattern, affected in AFFECTS.items() if re.match(pattern, path)]
        if not matches:
            print(f"{path} can affect every test", file=sys.stderr)
            print("all()\nyes")
            return
        suites.update(*matches)
        if inside := re.match(r"src/([^/]+)/(tests/)?", path):
            crate = f"cfgserver-{inside[1]}"
            crates |= {crate} if inside[2] else with_dependants([crate], above)
        elif path.endswith(".md"):
            crates |= READ_THE_MANUAL
    # The tests of these two are the suites.
    selectable = set(above) - {"cfgserver", "cfgserver-sim"}
    terms = [f"package(={crate})" for crate in sorted(crates & selectable)]
    terms += [term_for(suite) for suite in sorted(ALWAYS | suites)]
    for what, names in [
        ("selected, beside the checks of the whole program", suites | (crates & selectable)),
        ("left out, apart from those, of the tests with real processes and the simulators", SUITES - suites),
        ("left out, of the crates' own tests", selectable - crates),
    ]:
        print(f"{what}: {', '.join(sorted(names)) or 'nothing'}", file=sys.stderr)
    print(" | ".join(f"({term})" for term in terms))
    print("yes" if "sim" in suites else "no")


if __name__ == "__main__":
    main()
