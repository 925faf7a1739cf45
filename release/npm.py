"""Builds the npm packages from the addons and the command's archives in the release.

Each platform gets a tarball that installs alone. For a registry, the package `flota` has no binary. It names one
package for each platform as an optional dependency, and package managers download only the one that suits.
"""

import json
import shutil
from pathlib import Path
from typing import Any

import licences
from common import BINDINGS, ROOT, Release, run


def build(release: Release) -> None:
    # In a copy, because the checkout may hold older addons and compiled files.
    library = release.scratch / "npm"
    shutil.copytree(BINDINGS / "node", library, ignore=shutil.ignore_patterns("addons", "dist", "node_modules"))
    run("npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline", cwd=library)
    run(library / "node_modules/.bin/tsc", cwd=library)
    shutil.rmtree(library / "node_modules")
    licences.write_own(library)
    notices = release.scratch / "npm-notices"
    notices.mkdir()
    licences.write(notices, {"flota": ROOT, "flota-node": BINDINGS})
    pack_all(release, library, notices)


def pack_all(release: Release, library: Path, notices: Path) -> None:
    manifest = json.loads((library / "package.json").read_bytes())
    del manifest["scripts"], manifest["devDependencies"]
    platforms = sorted(addon.stem for addon in release.out.glob("*.node"))
    for platform in platforms:
        archive = f"flota-{release.version}-{platform}"
        binaries = shutil.copytree(notices, release.scratch / f"npm-{platform}")
        run("tar", "-xzf", release.out / f"{archive}.tar.gz", "--strip-components=1", f"{archive}/flota", cwd=binaries)
        shutil.move(release.out / f"{platform}.node", binaries / "flota.node")
        registry_tarball = release.out / f"registry-flota-{platform}-{release.version}.tgz"
        pack(binaries, platform_manifest(platform, manifest), registry_tarball)

        alone = shutil.copytree(library, release.scratch / f"npm-alone-{platform}")
        shutil.copytree(notices, alone, dirs_exist_ok=True)
        for name, place in (("flota.node", f"addons/{platform}.node"), ("flota", f"bin/{platform}/flota")):
            (alone / place).parent.mkdir()
            shutil.move(binaries / name, alone / place)
        pack(alone, manifest, release.out / (f"{archive}.tgz" if platforms[1:] else f"flota-{release.version}.tgz"))

    manifest["optionalDependencies"] = {f"flota-{platform}": release.version for platform in platforms}
    pack(library, manifest, release.out / f"registry-flota-{release.version}.tgz")


def platform_manifest(platform: str, main: dict[str, Any]) -> dict[str, Any]:
    system, cpu, *libc = platform.split("-")
    return {
        "name": f"flota-{platform}",
        "description": f"The addon and the command for {platform}, which the package flota installs",
        **{field: main[field] for field in ("version", "license", "repository") if field in main},
        "os": [system],
        "cpu": [cpu],
        **({"libc": libc or ["glibc"]} if system == "linux" else {}),
        # Yarn's Plug'n'Play keeps other packages in zip files, from which no binary runs.
        "preferUnplugged": True,
    }


def pack(folder: Path, manifest: dict[str, Any], tarball: Path) -> None:
    (folder / "package.json").write_text(json.dumps(manifest, indent=2))
    shutil.move(folder / run("npm", "pack", "--loglevel=warn", cwd=folder), tarball)
