"""Draw the README's diagram from a project's plan: the tiers, their hardware, and the monthly rent of each type.

    python -m benchmarks.diagram.picture FOLDER -o docs/cascade.svg

FOLDER holds a coe.yaml, whose plan must have a fixed fleet.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import coe
from benchmarks.diagram.overview import overview
from coe.io.storage import files
from coe.ledger.report.summary import guarantee_text


def draw(folder: Path, out: Path) -> None:
    """Write the picture of a project's plan, with notes on its certificate and on what `coe.yaml` prescribes."""
    project = coe.open(folder)
    plan = project.plan()

    written = [key for key in ("cascade", "placement") if getattr(project.file, key)]
    basis = "The dollars are estimates, at list prices."
    if written:
        basis += f" coe.yaml specifies the {' and the '.join(written)}."

    files.write_text(out, overview(plan, coe.monthly(plan), [guarantee_text(plan), basis]))


def main() -> None:
    """Draw the project of a folder."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("-o", "--out", type=Path, default=Path("docs/cascade.svg"))
    args = parser.parse_args()

    draw(args.folder, args.out)
    print(f"wrote {args.out}")


if __name__ == "__main__":
    main()
