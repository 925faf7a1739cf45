"""Builds this platform's binaries: the archive of the command, the wheel and the Node addon."""

import json
import os
import re
import shutil
import tarfile
import tomllib
from pathlib import Path

import licences
from common import BINDINGS, PLATFORMS, ROOT, Failure, Release, run

COMPLETIONS = {"bash": "flota.bash", "elvish": "flota.elv", "fish": "flota.fish", "zsh": "_flota"}


def build(release: Release) -> None:
    host = run("rustc", "--print", "host-tuple")
    if host not in PLATFORMS:
        raise Failure(f"{host} is not supported; use Linux or macOS, on x86-64 or Arm")
    if os.environ.get("CARGO_BUILD_TARGET", host) != host:
        raise Failure("each platform builds its own binaries; unset CARGO_BUILD_TARGET")
    platform = PLATFORMS[host]

    command = release.scratch / "flota"
    shutil.copy(compile_package("flota", ROOT), command)
    command.chmod(0o755)
    build_archive(release, platform, command)
    build_wheel(release, platform, command)
    # Rust links musl statically by default, and then cannot build a shared library.
    dynamic = {"RUSTFLAGS": f"{os.environ.get('RUSTFLAGS', '')} -C target-feature=-crt-static"}
    addon = compile_package("flota-node", BINDINGS, dynamic if platform.endswith("-musl") else None)
    shutil.copy(addon, release.out / f"{platform}.node")


def compile_package(package: str, workspace: Path, env: dict[str, str] | None = None) -> Path:
    """Returns the path that Cargo reports. A guessed path could hold an older build."""
    options = ["--release", "--locked", "--message-format=json-render-diagnostics"]
    messages = map(json.loads, run("cargo", "build", "-p", package, *options, cwd=workspace, env=env).splitlines())
    (artifact,) = (each for each in messages if each.get("target", {}).get("name") == package.replace("-", "_"))
    return Path(artifact["filenames"][0])


def build_archive(release: Release, platform: str, command: Path) -> None:
    folder = release.scratch / f"flota-{release.version}-{platform}"
    (folder / "completions").mkdir(parents=True)
    for path in (command, ROOT / "cli/README.md", ROOT / "CHANGELOG.md"):
        shutil.copy(path, folder)
    for shell, name in COMPLETIONS.items():
        (folder / "completions" / name).write_text(run(command, "completion", shell) + "\n", encoding="utf-8")
    licences.write(folder, {"flota": ROOT})
    with tarfile.open(release.out / f"{folder.name}.tar.gz", "w:gz") as archive:
        archive.add(folder, folder.name, filter=without_owner)


def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    entry.mode = 0o755 if entry.mode & 0o100 else 0o644
    return entry


def build_wheel(release: Release, platform: str, command: Path) -> None:
    """Adds the command to maturin's wheel as a script, so that installers put the binary itself in PATH."""
    folder = release.scratch / "wheel"
    run("maturin", "build", "--release", "--out", folder, *wheel_policy(platform), cwd=BINDINGS / "python")
    run("wheel", "unpack", "--dest", folder, *folder.glob("*.whl"))
    (metadata,) = folder.glob("*/*.dist-info")
    scripts = metadata.with_suffix(".data") / "scripts"
    scripts.mkdir(parents=True)
    shutil.copy(command, scripts)
    licences.write(metadata / "licenses", {"flota": ROOT, "flota-python": BINDINGS})
    retag(metadata / "WHEEL", command)
    run("wheel", "pack", "--dest-dir", release.out, metadata.parent)


def wheel_policy(platform: str) -> list[str]:
    if platform.startswith("darwin"):
        return []
    # For glibc, maturin chooses the oldest version that suits the library.
    return ["--auditwheel", "repair", *(["--compatibility", "musllinux_1_2"] if platform.endswith("-musl") else [])]


def retag(description: Path, command: Path) -> None:
    """Raises the tags in a WHEEL file to the glibc that the command needs, and to the Python that the package needs.

    maturin sees only the library, which is compiled for an older stable ABI; its Cargo.toml gives the reason.
    """
    text = description.read_text()
    # An old glibc has a second tag with its legacy name, such as manylinux2014.
    (platform,) = re.findall(r"^Tag: \w+-abi3-(?!manylinux\d)(\w+)", text, re.MULTILINE)
    if library := re.fullmatch(r"manylinux_2_(\d+)_(\w+)", platform):
        needed = [library[1], *re.findall(rb"\0GLIBC_2\.(\d+)", command.read_bytes())]
        platform = f"manylinux_2_{max(map(int, needed))}_{library[2]}"
    project = tomllib.loads((BINDINGS / "python/pyproject.toml").read_text())["project"]
    python = project["requires-python"].removeprefix(">=").replace(".", "")
    description.write_text(re.sub(r"(^Tag: .*\n)+", f"Tag: cp{python}-abi3-{platform}\n", text, flags=re.MULTILINE))
