"""Runs scenes, each on new machines.

usage: machines_lab FOLDER IMAGE [SCENE...] | --list
"""

import logging
import os
import subprocess
import sys
import time
from pathlib import Path

from . import scenes
from .checks import Failure
from .hosts import boot, new_lab, prepare_namespaces

SCENES = {name.removeprefix("scene_").replace("_", "-"): scene for name, scene in vars(scenes).items() if name.startswith("scene_")}


def play(name: str, folder: Path) -> bool:
    """Runs a scene, and returns whether it passed."""
    transcript = folder / f"{name}.log"
    logging.basicConfig(filename=transcript, format="%(asctime)s %(message)s", level=logging.INFO, force=True)
    started = time.monotonic()
    with new_lab(folder / "packages") as lab:
        try:
            boot(lab.machines)
            SCENES[name](lab)
        except (Failure, subprocess.SubprocessError) as failure:
            print(f"FAILED {name}: {failure}\n--- the last commands\n{transcript.read_text()[-2500:]}")
            for machine in lab.machines:
                print(f"--- {machine.name}\n{machine.journal('--lines=15')}")
            return False
        finally:
            for machine in lab.machines:
                (folder / f"{name}.{machine.name}.journal").write_text(machine.journal("--output=short-precise"))
    print(f"ok     {name} ({time.monotonic() - started:.0f} s)")
    return True


def main() -> int:
    if sys.argv[1] == "--list":
        for name, scene in SCENES.items():
            print(f"{name:22} {scene.__doc__}")
        return 0
    folder = Path(sys.argv[1])
    os.umask(0o022)
    prepare_namespaces(Path(sys.argv[2]), folder / "packages")
    passed = [play(name, folder) for name in sys.argv[3:] or SCENES]
    return 0 if all(passed) else 1


sys.exit(main())
