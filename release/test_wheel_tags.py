"""Checks the tags that a wheel gets. release/test installs the wheel."""

import tempfile
import unittest
from pathlib import Path

from native import retag

HEADER = "Wheel-Version: 1.0\nRoot-Is-Purelib: false\n"


class Tags(unittest.TestCase):
    def assert_tag(self, expected: str, library: list[str], command_needs: list[str]) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "WHEEL").write_text(HEADER + "".join(f"Tag: cp314-abi3-{platform}\n" for platform in library))
        (folder / "flota").write_text("".join(f"\0GLIBC_{version}" for version in command_needs))
        retag(folder / "WHEEL", folder / "flota")
        self.assertEqual((folder / "WHEEL").read_text(), f"{HEADER}Tag: cp315-abi3-{expected}\n")

    def test_the_binary_that_needs_the_newer_glibc_decides(self) -> None:
        self.assert_tag("manylinux_2_34_x86_64", ["manylinux_2_28_x86_64"], ["2.2.5", "2.34", "2.9"])
        self.assert_tag("manylinux_2_34_x86_64", ["manylinux_2_34_x86_64"], ["2.28"])

    def test_the_legacy_name_of_an_older_glibc_is_dropped(self) -> None:
        self.assert_tag("manylinux_2_28_aarch64", ["manylinux2014_aarch64", "manylinux_2_17_aarch64"], ["2.28"])

    def test_other_platforms_keep_their_tag(self) -> None:
        for platform in ("musllinux_1_2_x86_64", "macosx_11_0_arm64"):
            self.assert_tag(platform, [platform], [])
