"""Compare projects without and with the newest table of defaults: monthly cost, guarantee and check time.

    python -m benchmarks.planning.defaults FOLDER ... [--json OUT]

Each folder must have its models and data, as its README describes. A copy is checked without `defaults`, and then with
it, as a user would upgrade. The time is the CPU seconds of a `coe check` that has the predictions and the certificate,
and plans again. The last column says whether adding the line started another statistical test.
"""

from __future__ import annotations

import argparse
import re
import shutil
import tempfile
from pathlib import Path

import coe
from benchmarks.figures import publish
from benchmarks.planning.check_time import ROOT, check_s
from coe.project.classifiers.stages.error_budget import LOOKS_FILE
from coe.project.classifiers.stages.plans import PLAN_FILE
from coe.project.defaults import NEWEST
from coe.report.money import monthly


def measure(folder: Path, number: int) -> dict[str, object]:
    """Write a table's number into a project, and return the project's row."""
    path = folder / "coe.yaml"
    path.write_text(f"defaults: {number}\n" + re.sub(r"(?m)^defaults:.*\n", "", path.read_text()))

    looks = folder / ".coe" / LOOKS_FILE
    spent = looks.read_text() if looks.exists() else ""
    check = coe.open(folder).estimate(is_brief=True)

    (folder / ".coe" / PLAN_FILE).unlink(missing_ok=True)
    seconds = check_s(ROOT, folder)

    return {
        "project": folder.name,
        "defaults": number,
        "$ a month": round(monthly(check.plan).usd),
        "for audits": round(check.plan.audit_tier_usd_per_month),
        "check, s": seconds,
        "guarantee": check.summary.guarantee,
        "new test": looks.read_text() != spent,
    }


def main() -> None:
    """Print two rows for each folder."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folders", nargs="+", type=Path)
    parser.add_argument("--json", metavar="OUT")
    arguments = parser.parse_args()

    rows = []
    for source in arguments.folders:
        with tempfile.TemporaryDirectory() as temporary:
            folder = shutil.copytree(source, Path(temporary, source.resolve().name))
            rows += [measure(folder, number) for number in (1, NEWEST)]
    publish("defaults", rows, arguments.json)


if __name__ == "__main__":
    main()
