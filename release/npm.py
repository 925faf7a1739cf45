"""Builds the npm packages from the addons and the command's archives in the release."""

import json
import shutil
from pathlib import Path
from typing import Any

import licences
from common import BINDINGS, Release, run


def build(release: Release) -> None:
    # In a copy, because the checkout may hold older addons and compiled files.
    folder = release.scratch / "npm"
    shutil.copytree(BINDINGS / "node", folder, ignore=shutil.ignore_patterns("addons", "dist", "node_modules"))
    run("npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline", cwd=folder)
    run(folder / "node_modules/.bin/tsc", cwd=folder)
    shutil.rmtree(folder / "node_modules")
    licences.write(folder, {"flota-node": BINDINGS})

    manifest = json.loads((folder / "package.json").read_bytes())
    del manifest["scripts"], manifest["devDependencies"]
    (folder / "addons").mkdir()
    commands = []
    for addon in sorted(release.out.glob("*.node")):
        shutil.move(addon, folder / "addons")
        commands.append(command_package(release, addon.stem, manifest, folder / "node_modules"))

    manifest["optionalDependencies"] = {command.name: release.version for command in commands}
    # Each command adds 12 MB to a tarball. If there are several, npm should download only one.
    if len(commands) == 1:
        manifest["bundleDependencies"] = [commands.pop().name]
    (folder / "package.json").write_text(json.dumps(manifest, indent=2))
    for package in (folder, *commands):
        run("npm", "pack", "--loglevel=warn", "--pack-destination", release.out, cwd=package)


def command_package(release: Release, platform: str, main: dict[str, Any], parent: Path) -> Path:
    folder = parent / f"flota-cli-{platform}"
    folder.mkdir(parents=True)
    run("tar", "-xzf", release.out / f"flota-{release.version}-{platform}.tar.gz", "--strip-components=1", cwd=folder)
    system, cpu, *libc = platform.split("-")
    manifest: dict[str, Any] = {
        "name": folder.name,
        "description": f"The flota command for {platform}, which the package flota installs",
        **{field: main[field] for field in ("version", "license", "repository") if field in main},
        "os": [system],
        "cpu": [cpu],
    }
    if system == "linux":
        manifest["libc"] = libc or ["glibc"]
    (folder / "package.json").write_text(json.dumps(manifest, indent=2))
    return folder
