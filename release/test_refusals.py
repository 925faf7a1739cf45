"""Runs release/build on a copy of the checkout, with build tools that fail. release/test covers a complete release."""

import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import versions
from common import ROOT, run
from main import REMEDIES, checksums

# The error of a run that has passed every check and begun to build.
BUILDING = "`rustc --print host-tuple` exited with status 9"


class Refusals(unittest.TestCase):
    def setUp(self) -> None:
        self.version = versions.agreed()
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.checkout, self.programs, self.out = self.home / "checkout", self.home / "bin", self.home / "parent/out"
        self.env = {"PATH": str(self.programs)}
        for name in run("git", "ls-files", "release", *(pathspec for pathspec, _ in versions.PLACES)).splitlines():
            (self.checkout / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, self.checkout / name)

        self.programs.mkdir()
        for name in {*REMEDIES, "rustc"} - {"git"}:
            (self.programs / name).write_text("#!/bin/sh\nexit 9")
            (self.programs / name).chmod(0o755)
        (self.programs / "python3").symlink_to(Path(sys.executable).resolve())
        for name in ("git", "dirname"):
            (self.programs / name).symlink_to(str(shutil.which(name)))
        self.git("init")
        self.git("add", ".")
        self.git("commit", "--message=Copy")

    def git(self, *arguments: str) -> str:
        command = ["git", "-c", "user.name=test", "-c", "user.email=", "-c", "init.defaultBranch=main", *arguments]
        return subprocess.check_output(command, cwd=self.checkout, env=self.env, text=True)

    def assert_fails(self, message: str, *arguments: str | Path, status: int = 1) -> str:
        before = set(self.out.parent.rglob("*"))
        command = [self.checkout / "release/build", self.out, *arguments]
        result = subprocess.run(command, env=self.env, capture_output=True, text=True)
        self.assertIn(message, result.stderr)
        self.assertNotIn("Traceback", result.stderr)
        self.assertEqual(result.returncode, status)
        self.assertEqual(set(self.out.parent.rglob("*")), before)
        return result.stderr

    def test_a_failed_or_stopped_build_leaves_nothing(self) -> None:
        self.assert_fails(BUILDING)
        (self.programs / "rustc").write_text("#!/bin/sh\necho stopping >&2; kill $PPID")
        self.assert_fails("stopping", status=143)

    def test_a_used_folder_is_left_alone(self) -> None:
        (self.out / "older").mkdir(parents=True)
        self.assert_fails("is not an empty folder")

    def test_a_missing_tool_is_named_if_it_is_needed(self) -> None:
        (self.programs / "helm").unlink()
        self.assert_fails("helm: install Helm")
        self.assert_fails(BUILDING, "--part")

    def test_uncommitted_changes_need_the_flag(self) -> None:
        (self.checkout / "new.rs").touch()
        self.assert_fails("--allow-dirty:\n?? new.rs")
        self.assert_fails(BUILDING, "--allow-dirty")

    def test_a_file_with_another_version_is_named(self) -> None:
        names = (
            "CHANGELOG.md",
            "bindings/Cargo.toml",
            "bindings/node/package.json",
            "bindings/node/package-lock.json",
            "broadcast/Cargo.toml",
            "deploy/examples/sidecar.yaml",
            "deploy/helm/flota/Chart.yaml",
            "docs/kubernetes.md",
            "fuzz/Cargo.lock",
            "package.json",
        )
        for name in names:
            (self.checkout / name).write_text(versions.read(name).replace(self.version, "0.0.7"))
        error = self.assert_fails(f"Cargo.toml has version {self.version}", "--allow-dirty")
        self.assertEqual([name for name in names if f" {name} has 0.0.7" not in error], [])

    def test_a_tag_must_agree_with_the_version_and_the_changelog(self) -> None:
        self.git("tag", f"v{self.version}")
        for remark, message in (("(unreleased)", "calls that version unreleased"), ("", BUILDING)):
            (self.checkout / "CHANGELOG.md").write_text(f"## {self.version} {remark}")
            self.assert_fails(message, "--allow-dirty")
        self.git("commit", "--all", "--message=Later")
        self.assert_fails("another commit has the tag")
        self.git("tag", "v0.0.7")
        self.assert_fails("the commit has the tag v0.0.7")

    def test_a_part_must_be_intact_and_of_this_commit(self) -> None:
        part = self.home / "part"
        part.mkdir()
        self.assert_fails("was not built with --part", "--join", part)
        (part / "linux-x64.node").touch()
        (part / "COMMIT").write_text("1234")
        (part / "SHA256SUMS").write_text(checksums(part))
        self.assert_fails("was built from 1234", "--join", part)
        (part / "COMMIT").write_text(self.git("rev-parse", "HEAD"))
        self.assert_fails("do not match their checksums", "--join", part)
