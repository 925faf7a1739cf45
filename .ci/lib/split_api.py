"""Divides a release's rustdoc JSON of flota_sim between flota_sim and flota_model.

cargo-semver-checks does not follow re-exports of another crate, so each part is compared with its current crate.
The tests of flota-sim use the re-exported paths.

Usage: split_api.py DOC_FOLDER
"""

import json
import sys
from pathlib import Path

MOVED = {"broker", "embedded", "wire"}


def main(folder: Path) -> None:
    whole = (folder / "flota_sim.json").read_text()
    for name, has_moved in [("flota_sim", False), ("flota_model", True)]:
        api = json.loads(whole)
        root = api["index"][str(api["root"])]
        module = root["inner"]["module"]
        root["name"] = name
        module["items"] = [item for item in module["items"] if (api["index"][str(item)]["name"] in MOVED) == has_moved]
        if not module["items"]:
            sys.exit(f"{folder} has no item of {name}")
        (folder / f"{name}.part.json").write_text(json.dumps(api))


main(Path(sys.argv[1]))
