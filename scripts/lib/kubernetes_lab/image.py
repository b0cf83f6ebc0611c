"""Writes the container images of the lab from programs of this machine, because the lab has no registry.

usage: image.py FOLDER CFGSERVER VALKEY-SERVER
"""

import hashlib
import json
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path


def install(root: Path, program: Path, target: str) -> None:
    """Copies a program with its shared libraries. Those that it brings along stay beside it."""
    copies = {target: program}
    for library in re.findall(r"(/\S+) \(", subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout):
        is_own = library.startswith(f"{program.parent}/")
        copies[f"{Path(target).parent.parent}/lib/{Path(library).name}" if is_own else library[1:]] = Path(library)
    for name, source in copies.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / name)


def main(folder: Path, cfgserver: Path, valkey: Path) -> None:
    root, busybox = folder / "root", folder / "tools/debian/bin/busybox"
    install(root, cfgserver, "usr/bin/cfgserver")
    install(root, Path(shutil.which("redis-server") or ""), "usr/bin/redis-server")
    install(root, valkey, "opt/valkey/bin/valkey-server")
    for command in ["cp", "sleep"]:
        install(root, busybox, f"usr/bin/{command}")
    layer = folder / "layer.tar"
    with tarfile.open(layer, "w") as archive:
        archive.add(root, ".")
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}"]}
    containerfile = (Path(__file__).parents[2] / "packaging/Containerfile").read_text()
    variables = ["PATH=/usr/bin:/opt/valkey/bin", *re.findall(r"\bCFGSERVER_\w+=\S+", containerfile)]
    version = subprocess.check_output([cfgserver, "--version"], text=True).split()[1]
    files: dict[str, object] = {}
    manifest = []
    for tag, entrypoint in [(f"cfgserver:{version}", ["cfgserver"]), ("redis:1", []), ("pause:1", ["sleep", "inf"])]:
        name = tag.split(":")[0] + ".json"
        files[name] = {"architecture": "amd64", "os": "linux", "rootfs": layers, "config": {"Entrypoint": entrypoint, "Env": variables}}
        manifest.append({"Config": name, "RepoTags": [f"lab.test/{tag}"], "Layers": [layer.name]})
    with tarfile.open(folder / "images.tar", "w") as archive:
        archive.add(layer, layer.name)
        for name, document in {**files, "manifest.json": manifest}.items():
            (folder / name).write_text(json.dumps(document))
            archive.add(folder / name, name)
    shutil.rmtree(root)
    layer.unlink()


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
