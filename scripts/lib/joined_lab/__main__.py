"""Runs one scene of joined pools. The regions are 30 ms apart."""

import argparse
import random
import shutil
import sys
import tempfile
from pathlib import Path

from joined_lab.link import Link
from joined_lab.regions import Failure, Regions
from joined_lab.scenes import SCENES

parser = argparse.ArgumentParser(prog="scripts/lib/joined", description=__doc__)
parser.add_argument("program", type=Path, help="an optimised cfgserver")
parser.add_argument("scene", choices=SCENES, help="; ".join(f"{name}: {scene.__doc__}" for name, scene in SCENES.items()))
parser.add_argument("--keys", type=int, default=1_000_000, help="of 200 bytes each (default: a million)")
parser.add_argument("--loss", type=float, default=1, help="percent of the packets (default: 1)")
parser.add_argument("--minutes", type=float, default=60, help="of accidents (default: 60)")
parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of accidents, and of the region that restarts (default: a new one)")
options = parser.parse_args()

folder = Path(tempfile.mkdtemp(prefix="cfgserver-joined."))
regions = Regions(options.program.resolve(), folder, Link(options.loss / 100))
try:
    SCENES[options.scene](regions, options)
except Failure as failure:
    sys.exit(f"FAILED: {failure}\n{regions.command('status').stdout}logs: {folder}")
finally:
    regions.end()
shutil.rmtree(folder)
print("passed")
