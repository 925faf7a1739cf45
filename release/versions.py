"""Checks that the files and the tag name one version."""

import re
import tomllib

from common import ROOT, Failure, run

# Each pattern must match in at least one of the files that its git pathspec selects.
PLACES = [
    ("bindings/Cargo.toml", r'^version = "(.+)"'),
    ("broadcast/Cargo.toml", r'^version = "(.+)"'),
    ("*Cargo.toml", r'^flota\S* = .*version = "=?(\d[^"]*)"'),
    ("*Cargo.lock", r'^name = "flota-(?:core|bridge|broadcast)"\nversion = "(.+)"'),
    ("package.json", r'^  "version": "(.+)"'),
    ("bindings/node/package*.json", r'"name": "flota",\s+"version": "(.+)"'),
    ("deploy/helm/flota/Chart.yaml", r'^(?:version|appVersion): "?([^"\n]+)'),
    ("deploy/*.yaml", r"flota-broker:(\d+\.\d+\.\d+)"),
    ("docs/*.md", r"flota(?:-broker:|-)(\d+\.\d+\.\d+)"),
    ("CHANGELOG.md", r"\A(?s:.*?)^## (\S+)"),
]


def agreed() -> str:
    """Returns the version of the main workspace, if every other place has it too."""
    version: str = tomllib.loads(read("Cargo.toml"))["workspace"]["package"]["version"]
    faults = []
    for pathspec, pattern in PLACES:
        paths = run("git", "ls-files", pathspec).splitlines()
        found = {(path, match) for path in paths for match in re.findall(pattern, read(path), re.MULTILINE)}
        faults += [f"\n  {path} has {other}" for path, other in sorted(found) if other != version]
        if not found:
            faults.append(f"\n  {pathspec} has no version")
    if faults:
        raise Failure(f"Cargo.toml has version {version}, but:{''.join(faults)}")
    return version


def check_tags(version: str) -> None:
    """A commit without a tag passes, so that a release can be tried before it is tagged."""
    tags = run("git", "tag", "--points-at", "HEAD", "--list", "v[0-9]*").split()
    if others := set(tags) - {f"v{version}"}:
        raise Failure(f"Cargo.toml has version {version}, but the commit has the tag {min(others)}")
    if tags and re.search(r"^## .*unreleased", read("CHANGELOG.md"), re.MULTILINE | re.IGNORECASE):
        raise Failure(f"the commit has the tag v{version}, but CHANGELOG.md calls that version unreleased")
    if not tags and run("git", "tag", "--list", f"v{version}"):
        raise Failure(f"another commit has the tag v{version}; check it out, or raise the version")


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")
