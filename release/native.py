"""Builds this platform's binaries: the archive of the command, the wheel and the Node addon."""

import json
import os
import shutil
import tarfile
from pathlib import Path
from platform import libc_ver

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
    run("wheel", "pack", "--dest-dir", release.out, metadata.parent)


def wheel_policy(platform: str) -> list[str]:
    if platform.startswith("darwin"):
        return []
    # maturin would choose the oldest glibc that suits the library, but the command may need a newer one.
    glibc = "_".join(libc_ver()[1].split(".")[:2])
    policy = "musllinux_1_2" if platform.endswith("-musl") else f"manylinux_{glibc}"
    return ["--compatibility", policy, "--auditwheel", "repair"]
