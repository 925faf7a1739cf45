"""Installs the package outside the checkout, then type-checks and runs consumer.py there, without Rust or Redis.

Usage: python smoke.py WHEEL|SDIST|GIT_URL
"""

import os
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path


def main(source: str, project: Path) -> None:
    venv.create(project / "venv", symlinks=True, with_pip=True)
    programs = project / "venv" / "bin"
    shutil.copy(Path(__file__).with_name("consumer.py"), project)

    # With its cache, pip could reuse a wheel that it built earlier.
    install = ["install", "--quiet", "--disable-pip-version-check", "--no-cache-dir", source, "mypy", "pytest"]
    path = str(programs) if source.endswith(".whl") else os.environ["PATH"]
    subprocess.run([programs / "pip", *install], env={**os.environ, "PATH": path}, check=True)

    for arguments in (
        ["mypy", "--strict", "consumer.py"],
        ["pytest", "--quiet", "consumer.py"],
        ["python", "-m", "flota", "--help"],
    ):
        subprocess.run(arguments, cwd=project, env={"PATH": str(programs)}, check=True, timeout=300)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(prefix="flota-smoke-") as folder:
        main(sys.argv[1], Path(folder))
