"""Build a release of Flota into a new folder, which appears only once it is complete. Nothing is published."""

import argparse
import hashlib
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import native
import npm
import sources
import versions
from common import Failure, Release, run

PYTHON_TOOLS = "run `pip install --group bindings/python/pyproject.toml:release` in a virtual environment"
REMEDIES = {
    "git": "install Git",
    "cargo": "install Rust with rustup",
    "cc": "install a C compiler",
    "maturin": PYTHON_TOOLS,
    "wheel": PYTHON_TOOLS,
    "npm": "install Node 26 or later",
    "helm": "install Helm 3 or later",
}


def main() -> None:
    arguments = parse_arguments()
    folder = arguments.folder.resolve()
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise Failure(f"{folder} exists and is not an empty folder; delete it, or name another")
    require_tools(set(REMEDIES) - ({"npm", "helm"} if arguments.part else set()))
    commit = current_commit(arguments.allow_dirty)
    version = versions.agreed()
    versions.check_tags(version)
    parts = [part.resolve() for part in arguments.join]
    for part in parts:
        check_part(part, commit)

    folder.parent.mkdir(parents=True, exist_ok=True)
    # Beside the folder, because a rename is atomic only within one file system.
    with tempfile.TemporaryDirectory(prefix=".partial-", dir=folder.parent) as scratch:
        Path(scratch, ".gitignore").write_text("/*\n")
        release = Release(version, out=Path(scratch, "out"), scratch=Path(scratch))
        release.out.mkdir()
        for part in parts:
            shutil.copytree(part, release.out, ignore=shutil.ignore_patterns("SHA256SUMS"), dirs_exist_ok=True)
        if not parts:
            native.build(release)
        if not arguments.part:
            npm.build(release)
            sources.build(release)
        if not arguments.allow_dirty and current_commit(allow_dirty=True) != commit:
            raise Failure("the checkout changed during the build")
        (release.out / "COMMIT").write_text(f"{commit}\n")
        (release.out / "SHA256SUMS").write_text(checksums(release.out))
        release.out.rename(folder)

    for path in sorted(folder.iterdir()):
        print(f"{path.stat().st_size / 1e6:5.1f} MB  {arguments.folder / path.name}")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="release/build", description=__doc__)
    parser.add_argument("folder", metavar="FOLDER", type=Path, help="a new or empty folder")
    parser.add_argument("--allow-dirty", action="store_true", help="include changes that are not committed")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--part", action="store_true", help="build only this platform's binaries, for --join")
    mode.add_argument(
        "--join", metavar="PART", type=Path, nargs="+", default=[], help="take the binaries from folders of --part"
    )
    return parser.parse_args()


def require_tools(tools: set[str]) -> None:
    if missing := [f"\n  {tool}: {REMEDIES[tool]}" for tool in sorted(tools) if not shutil.which(tool)]:
        raise Failure(f"these programs are not in PATH:{''.join(missing)}")


def current_commit(allow_dirty: bool) -> str:
    changes = run("git", "status", "--porcelain", "--untracked-files=normal")
    if changes and not allow_dirty:
        raise Failure(f"commit these changes, or pass --allow-dirty:\n{changes}")
    return run("git", "rev-parse", "HEAD") + ("-dirty" if changes else "")


def check_part(part: Path, commit: str) -> None:
    if not any(part.glob("*.node")):
        raise Failure(f"{part} was not built with --part")
    if (part / "SHA256SUMS").read_text() != checksums(part):
        raise Failure(f"the files in {part} do not match their checksums")
    if (built := (part / "COMMIT").read_text().strip()) != commit:
        raise Failure(f"{part} was built from {built}, but the checkout is at {commit}")


def checksums(folder: Path) -> str:
    paths = sorted(path for path in folder.iterdir() if path.name != "SHA256SUMS")
    return "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in paths)


if __name__ == "__main__":
    # Unwinding deletes the partial folder.
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda number, _: sys.exit(128 + number))
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit(f"cannot build the release: {error}")
