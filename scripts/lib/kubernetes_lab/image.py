"""Writes the container images of the lab from programs of this machine, because the lab has no registry.

usage: image.py FOLDER CFGSERVER VALKEY-SERVER PREVIOUS-VERSION PREVIOUS-CFGSERVER
"""

import hashlib
import json
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

# What the chart, the manual's steps and `kubectl cp` need.
COMMANDS = ["cat", "cp", "mkdir", "mv", "nc", "od", "rm", "sed", "sh", "sha256sum", "sleep", "stat", "tar", "test", "timeout", "tr"]
# Like the entrypoints of the official images, it appends arguments.
ENTRYPOINT = '#!/usr/bin/sh\nexec "$@" --slowlog-max-len 77\n'


def install(root: Path, program: Path, target: str) -> None:
    """Copies a program with its shared libraries. Those that it brings along stay beside it."""
    copies = {target: program}
    for library in re.findall(r"(/\S+) \(", subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout):
        is_own = library.startswith(f"{program.parent}/")
        copies[f"{Path(target).parent.parent}/lib/{Path(library).name}" if is_own else library[1:]] = Path(library)
    for name, source in copies.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / name)


def pack(root: Path) -> Path:
    """Replaces a folder with a layer."""
    layer = root.with_suffix(".tar")
    with tarfile.open(layer, "w") as archive:
        archive.add(root, ".")
    shutil.rmtree(root)
    return layer


def pack_base(folder: Path, cfgserver: Path, valkey: Path) -> Path:
    root = folder / "base"
    install(root, cfgserver, "usr/bin/cfgserver")
    for name in ["bash", "redis-server", "redis-cli"]:
        install(root, Path(shutil.which(name) or ""), f"usr/bin/{name}")
    install(root, valkey, "opt/valkey/bin/valkey-server")
    install(root, folder / "tools/debian/bin/busybox", "usr/bin/busybox")
    for command in COMMANDS:
        (root / "usr/bin" / command).symlink_to("busybox")
    (root / "usr/bin/docker-entrypoint.sh").write_text(ENTRYPOINT)
    (root / "usr/bin/docker-entrypoint.sh").chmod(0o755)
    return pack(root)


def pack_without_glibc(folder: Path) -> Path:
    """Stands in for an Alpine image: Redis brings its own libraries, and neither they nor the loader are in their usual places."""
    root = folder / "alpine"
    install(root, folder / "tools/debian/bin/busybox", "usr/bin/busybox")
    for command in COMMANDS:
        (root / "usr/bin" / command).symlink_to("busybox")
    own = root / "opt/redis"
    for name in ["redis-server", "redis-cli"]:
        install(own, Path(shutil.which(name) or ""), f"bin/{name}")
        loader = next(own.rglob("ld-linux*")).relative_to(root)
        libraries = ":".join({f"/{library.parent.relative_to(root)}" for library in own.rglob("*.so*")})
        (root / "usr/bin" / name).write_text(f'#!/usr/bin/sh\nexec /{loader} --library-path {libraries} /opt/redis/bin/{name} "$@"\n')
        (root / "usr/bin" / name).chmod(0o755)
    return pack(root)


def main(folder: Path, cfgserver: Path, valkey: Path, previous_version: str, previous: Path) -> None:
    layers = [pack_base(folder, cfgserver, valkey)]
    if previous != cfgserver:
        install(folder / "older", previous, "usr/bin/cfgserver")
        layers.append(pack(folder / "older"))
    alpine = pack_without_glibc(folder)
    exporter = shutil.which("redis_exporter")
    install(folder / "exporter", Path(exporter or Path(__file__).with_name("exporter")), "redis_exporter")
    metrics = pack(folder / "exporter")
    digests = {layer: f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}" for layer in [*layers, alpine, metrics]}
    last_stage = (Path(__file__).parents[2] / "packaging/Containerfile").read_text().rpartition("\nFROM ")[2]
    variables = ["PATH=/usr/bin:/opt/valkey/bin", *re.findall(r"\bCFGSERVER_\w+=\S+", last_stage)]
    version = subprocess.check_output([cfgserver, "--version"], text=True).split()[1]
    files: dict[str, object] = {}
    manifest = []
    images = [(f"cfgserver:{version}", ["cfgserver"], layers[:1]), (f"cfgserver:{previous_version}", ["cfgserver"], layers),
              ("redis:1", [], layers[:1]), ("redis:alpine", [], [alpine]), ("pause:1", ["sleep", "inf"], layers[:1]),
              ("exporter:latest", ["/redis_exporter"], [metrics] if exporter else [layers[0], metrics])]
    for tag, entrypoint, own in images:
        name = tag.replace(":", "-") + ".json"
        rootfs = {"type": "layers", "diff_ids": [digests[layer] for layer in own]}
        files[name] = {"architecture": "amd64", "os": "linux", "rootfs": rootfs, "config": {"Entrypoint": entrypoint, "Env": variables}}
        manifest.append({"Config": name, "RepoTags": [f"lab.test/{tag}"], "Layers": [layer.name for layer in own]})
    with tarfile.open(folder / "images.tar", "w") as archive:
        for layer in digests:
            archive.add(layer, layer.name)
            layer.unlink()
        for name, document in {**files, "manifest.json": manifest}.items():
            (folder / name).write_text(json.dumps(document))
            archive.add(folder / name, name)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]), sys.argv[4], Path(sys.argv[5]))
