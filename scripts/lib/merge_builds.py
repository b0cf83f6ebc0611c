"""Merges lists of test binaries from `cargo nextest list`, so that one run schedules the tests of several builds.

Reads the JSON documents from standard input, and writes one for `cargo nextest run --binaries-metadata`.
"""

import json
import sys


def main() -> None:
    decoder = json.JSONDecoder()
    rest = sys.stdin.read().strip()
    merged, end = decoder.raw_decode(rest)
    while rest := rest[end:].lstrip():
        build, end = decoder.raw_decode(rest)
        merged["rust-binaries"].update(build["rust-binaries"])
    json.dump(merged, sys.stdout)


if __name__ == "__main__":
    main()
