"""`coe plan --regions`: a cluster in each of several regions."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated

import typer

from coe.cli.console import say, show, steps, wrote

Regions = Annotated[
    str | None,
    typer.Option(
        "--regions", metavar="A=60%,B=40%", help="A cluster in each region; without shares, the cheapest ones."
    ),
]


def plan_regions(folder: Path, regions: str, write: Path | None, *, as_json: bool) -> None:
    """Print the plan of each region and their sum, or write the cluster files of each into a folder of its own."""
    from coe.project.classifiers.regions import over_regions
    from coe.project.classifiers.results import ProjectResults
    from coe.report.money import dollars, monthly

    with steps() as progress:
        parts = over_regions(ProjectResults(folder, progress), regions)
        months = {part.region: monthly(part.plan()) for part in parts}
    if as_json:
        print(json.dumps({p.region: p.plan().model_dump(mode="json", exclude_none=True) for p in parts}, indent=1))
        return
    shares = ", ".join(f"{dollars(months[p.region].usd)} for {p.share:.0%} of the load in {p.region}" for p in parts)
    show(f"{dollars(sum(month.usd for month in months.values()))} a month: {shares}.")
    for part in parts:
        if write is None:
            show(f"\n{part.region}: {months[part.region].sentence}\n\n{part.plan().explain(part.profiles())}")
            continue
        from coe.project.deployment import write_cluster_files  # imports Ray

        write.mkdir(exist_ok=True)
        for note in write_cluster_files(part, write / part.region):
            say(f"{part.region}: {note}")
        wrote(write / part.region, "each file says how to use it")
    if write is not None and sum((write / part.region / "gcp.yaml").exists() for part in parts) > 1:
        say(
            "gcp.yaml: start each region in a Google Cloud project of its own, since their networks have the same addresses"
        )
