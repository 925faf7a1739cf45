#!/usr/bin/env python3
"""Publish the crates to Cargo's default registry, dependencies first. A second run skips the published ones."""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from graphlib import TopologicalSorter
from pathlib import Path

from common import ROOT, Failure, run

WORKSPACES = (ROOT, ROOT / "broadcast")
# crates.io accepts five new crates at once, then one in each such interval. Cargo does not wait for it.
NEW_CRATE_INTERVAL_S = 600


def publish_all(workspaces: Iterable[Path], sleep: Callable[[float], None] = time.sleep) -> None:
    for name, workspace in ordered(workspaces).items():
        print(f"publishing {name}", flush=True)
        result = publish(name, workspace)
        if result.returncode != 0 and "status 429" in result.stderr:
            print(f"the registry limits the rate of new crates; waiting {NEW_CRATE_INTERVAL_S} s", flush=True)
            sleep(NEW_CRATE_INTERVAL_S)
            result = publish(name, workspace)
        if result.returncode == 0:
            continue
        if f"crate {name}@" not in result.stderr or "already exists" not in result.stderr:
            raise Failure(f"Cargo failed for {name}:\n{result.stderr}")
        print(f"{name} is already published", flush=True)


def ordered(workspaces: Iterable[Path]) -> dict[str, Path]:
    """Returns the workspace of each crate to publish, with every crate after its dependencies."""
    places, needs = {}, {}
    for workspace in workspaces:
        for crate in json.loads(run("cargo", "metadata", "--format-version=1", "--no-deps", cwd=workspace))["packages"]:
            if crate["publish"] != []:
                places[crate["name"]] = workspace
                # Cargo drops a development dependency without a version from the published manifest.
                needs[crate["name"]] = [each["name"] for each in crate["dependencies"] if each["req"] != "*"]
    return {name: places[name] for name in TopologicalSorter(needs).static_order() if name in places}


def publish(name: str, workspace: Path) -> subprocess.CompletedProcess[str]:
    command = ["cargo", "publish", "--locked", "--color=never", f"--package={name}"]
    return subprocess.run(command, cwd=workspace, stderr=subprocess.PIPE, encoding="utf-8")


if __name__ == "__main__":
    argparse.ArgumentParser(prog="release/publish_crates.py", description=__doc__).parse_args()
    try:
        publish_all(WORKSPACES)
    except (Failure, OSError) as error:
        sys.exit(f"cannot publish the crates: {error}")
