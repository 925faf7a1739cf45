"""Builds the artifacts that suit every platform: the crates, the Python source distribution and the chart."""

import json
import shutil

import licences
from common import BINDINGS, ROOT, Release, run


def build(release: Release) -> None:
    build_crates(release)
    run("maturin", "sdist", "--out", release.out, cwd=BINDINGS / "python")
    build_chart(release)


def build_crates(release: Release) -> None:
    target = release.scratch / "crates"
    # main.py has checked for uncommitted changes, and release/test compiles the crates.
    package = ["cargo", "package", "--quiet", "--locked", "--allow-dirty", "--no-verify", f"--target-dir={target}"]
    members = json.loads(run("cargo", "metadata", "--format-version=1", "--no-deps"))["packages"]
    run(*package, *(f"--package={member['name']}" for member in members if member["publish"] != []))
    # Cargo would look for flota-tokio in the registry, because it belongs to another workspace.
    run(*package, "--config", "patch.crates-io.flota-tokio.path='../runtime-tokio'", cwd=ROOT / "broadcast")
    for crate in target.glob("package/*.crate"):
        shutil.move(crate, release.out)


def build_chart(release: Release) -> None:
    folder = release.scratch / "chart"
    shutil.copytree(ROOT / "deploy/helm/flota", folder)
    licences.write_own(folder)
    run("helm", "package", folder, "--destination", release.scratch)
    # Helm's name for the file is also that of the npm tarball.
    shutil.move(release.scratch / f"flota-{release.version}.tgz", release.out / f"flota-chart-{release.version}.tgz")
