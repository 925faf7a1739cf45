"""What the stages of a release share."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BINDINGS = ROOT / "bindings"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()

# By Rust target. The Node package finds its addon and its command by these names.
PLATFORMS = {
    "x86_64-unknown-linux-gnu": "linux-x64",
    "aarch64-unknown-linux-gnu": "linux-arm64",
    "x86_64-unknown-linux-musl": "linux-x64-musl",
    "aarch64-unknown-linux-musl": "linux-arm64-musl",
    "x86_64-apple-darwin": "darwin-x64",
    "aarch64-apple-darwin": "darwin-arm64",
}


class Failure(Exception):
    """A reason to stop, which is shown without a traceback."""


@dataclass(frozen=True)
class Release:
    version: str
    out: Path
    scratch: Path


def run(*command: str | Path, cwd: Path = ROOT, env: dict[str, str] | None = None) -> str:
    """Runs a program and returns its output. Cargo gets the same target folders as in .ci/run."""
    target = TARGET / "bindings" if cwd.is_relative_to(BINDINGS) else TARGET
    env = {**os.environ, "CARGO_TARGET_DIR": str(target), **(env or {})}
    result = subprocess.run(command, cwd=cwd, env=env, stdout=subprocess.PIPE, encoding="utf-8")
    if result.returncode != 0:
        # Cargo reports its errors on stderr, and its progress here as JSON.
        output = [line for line in result.stdout.splitlines() if not line.startswith("{")]
        raise Failure("\n".join([f"`{' '.join(map(str, command))}` exited with status {result.returncode}", *output]))
    return result.stdout.rstrip()
