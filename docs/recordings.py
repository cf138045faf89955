"""Ledgers for the guide's cost reports, which cannot wait for a running service.

    python -m docs.recordings copy NAME      copy a recorded project into the current folder
    python -m docs.recordings simulate       write a new ledger for the classifier project in the current folder
    python -m docs.recordings export         write cur.csv, an incomplete billing export for the recorded service

The projects are in `tests/recordings`, whose README says where each one comes from.
"""

from __future__ import annotations

import argparse
import shutil
from datetime import UTC, datetime
from pathlib import Path

RECORDINGS = Path(__file__).resolve().parents[1] / "tests" / "recordings"
START_S = datetime(2026, 12, 1, 8, tzinfo=UTC).timestamp()
STEP_S = 1800
RATES_PER_S = (1.0, 4.5, 1.0, 1.0)
"""The load in each step."""
RECORDS_PER_FLUSH = 10_000


def copy_recording(name: str) -> None:
    """Copy a recorded project into the current folder."""
    shutil.copy(RECORDINGS / name / "coe.yaml", "coe.yaml")
    shutil.copytree(RECORDINGS / name / "dot-coe", ".coe")


def write_export() -> None:
    """Write the rows of a Cost and Usage Report for the recorded service's two hours, with a gap and a surplus."""
    columns = "UsageStartDate UsageEndDate LineItemType UsageType UsageAmount UnblendedCost CurrencyCode"
    usage = [(8, "c7i.large", 1, 0.08925), (9, "c7i.large", 1, 0.08925), (9, "m6i.large", 1, 0.096)]
    usage.append((8, "g4dn.xlarge", 1.5, 0.526))

    lines = [",".join(f"lineItem/{name}" for name in columns.split()) + ",resourceTags/user:coe_project"]
    for hour, instance_type, hours, usd_per_hour in usage:
        period = f"2026-12-01T{hour:02}:00:00Z,2026-12-01T{hour + 1:02}:00:00Z"
        lines.append(f"{period},Usage,BoxUsage:{instance_type},{hours},{hours * usd_per_hour},USD,shop")
    Path("cur.csv").write_text("\n".join(lines) + "\n")


def simulate_ledger() -> None:
    """Serve two hours of queries in the simulator, and write their ledger to `.coe/ledger`."""
    # Imported here, so that copying a recording starts quickly.
    import numpy as np

    import coe
    from coe.ledger import Ledger
    from coe.ledger.report.sums.window import extent
    from coe.placement.simulator.arrivals import poisson, stream
    from coe.placement.simulator.simulation import Simulator
    from coe.types import Scenario

    project = coe.open(".")
    settings = project.file.service
    plan = project.plan()
    rows = project.predictions().split("test")
    simulator = Simulator(plan, project.profiles(), rows, Scenario().with_scaling(settings.scaling))

    steps = [STEP_S * n + poisson(stream(n, "arrivals"), rate, STEP_S) for n, rate in enumerate(RATES_PER_S)]
    records = simulator.run(np.concatenate(steps), with_records=True).records

    ledger = Ledger(
        Path(".coe/ledger/router.jsonl"), plan.fingerprint(), START_S, settings.ledger, lambda: START_S, "one"
    )
    ledger.store_plan(plan)
    for number, record in enumerate(sorted(records, key=extent)):
        if number % RECORDS_PER_FLUSH == 0:
            ledger.flush()
        times = {"start_s", "end_s", "arrival_s", "done_s"}.intersection(record._fields)
        ledger.append(record._replace(**{name: round(START_S + getattr(record, name), 6) for name in times}))
    ledger.close()


def main() -> None:
    """Run the command that the arguments name."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("copy").add_argument("name")
    commands.add_parser("simulate")
    commands.add_parser("export")
    arguments = parser.parse_args()

    if arguments.command == "copy":
        copy_recording(arguments.name)
    elif arguments.command == "export":
        write_export()
    else:
        simulate_ledger()


if __name__ == "__main__":
    main()
