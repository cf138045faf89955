"""Plans over several regions: a cluster in each, for its share of the load, at that region's prices and quotas."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from coe.cost.money import dollars, monthly, monthly_invoice_usd
from coe.deploy.services.project import ClassifierProject
from coe.errors import Infeasible, InvalidInput, Problem
from coe.project.kind import Load, Output, WhatIf, json_text
from coe.types import Plan

LOAD_STEPS = 10
"""The search for the cheapest shares divides the load into this many equal steps."""


class RegionalProject(ClassifierProject):
    """A project that is limited to the instance types of one region and to a share of the load.

    It shares every stage with the whole project except the plans, so all regions choose among the same cascades.

    Raises:
        InvalidInput: No instance type is in this region.
    """

    def __init__(self, whole: ClassifierProject, region: str, share: float) -> None:
        regions = {offer.region for offer in whole.prices.offers}
        if region not in regions:
            listed = ", ".join(sorted(regions - {""})) or "none"
            rule = f"must be regions of the instance types in `machines` ({listed})"
            remedy = (
                "add an instance type to `machines` with its hourly price in that region: "
                f"{{aws/c7i.xlarge: {{usd_per_hour: PRICE, region: {region}}}}}"
            )
            raise InvalidInput(Problem("--regions", rule, region, remedy))

        vars(self).update(vars(whole))  # the same folder, file and cache, without reading them again
        self.stages = replace(whole.stages, plans=replace(whole.stages.plans, region=region))
        self.region = region
        self.share = share
        self._plan: Plan | None = None

    def plan(self, *, load: Load = None, what_if: WhatIf = None) -> Plan:
        """Return the cheapest plan for this region's share of the load.

        Raises:
            Infeasible: No plan meets all requirements. The conflict names the region.
        """
        if load is not None or what_if:
            return self._plan_share(load, what_if)
        if self._plan is None:
            self._plan = self._plan_share(None, None)
        return self._plan

    def _plan_share(self, load: Load, what_if: WhatIf) -> Plan:
        rate_per_s = self.share * self.workload(load).rate_per_s
        try:
            return super().plan(load=rate_per_s, what_if=what_if)
        except Infeasible as error:
            conflict = [f"{self.share:.0%} of the load in {self.region}", *error.conflict]
            raise Infeasible(conflict, error.nearest) from None


def plan_regions(project: ClassifierProject, regions: str, write: Path | None, *, as_json: bool) -> Output:
    """Return the output of `coe plan --regions`: each region's plan, and their total cost.

    Args:
        project: The whole project.
        regions: The option's value; see `split_by_region`.
        write: If given, it gets a folder of cluster files for each region.
        as_json: Return the plans as JSON.
    """
    parts = split_by_region(project, regions)
    if as_json:
        plans = {part.region: part.plan().model_dump(mode="json", exclude_none=True) for part in parts}
        return Output(verbatim=json_text(plans))

    months = {part.region: monthly(part.plan()) for part in parts}
    costs = [f"{dollars(months[part.region].usd)} for {part.share:.0%} of the load in {part.region}" for part in parts]
    total_usd = sum(month.usd for month in months.values())
    summary = f"{dollars(total_usd)} a month: {', '.join(costs)}."
    if write is not None:
        return Output(summary, notes=_write_regional_files(parts, write))

    paragraphs = [summary]
    for part in parts:
        paragraphs.append(f"{part.region}: {months[part.region].sentence}")
        paragraphs.append(part.plan().explain(part.profiles()).rstrip())
    return Output("\n\n".join(paragraphs))


def split_by_region(project: ClassifierProject, regions: str) -> tuple[RegionalProject, ...]:
    """Return a project's regional parts.

    Args:
        project: The whole project.
        regions: Regions with shares, as in ``us-east-1=60%,eu-central-1=40%``. The shares may total more than 100%, so
            that one region can take over from another. Without shares, the cheapest that the quotas allow are chosen.
    """
    budget = project.workload().budget
    if budget is not None and budget.per == "month":
        rule = "cannot divide a monthly budget among regions"
        raise InvalidInput(Problem("--regions", rule, str(budget), "write the budget per 1000 queries"))

    project.cascades()  # a failed certification is reported first
    entries = [[word.strip() for word in entry.split("=", 1)] for entry in regions.split(",")]
    names = [entry[0] for entry in entries]

    if len(set(names)) == len(names):
        if all(len(entry) == 1 for entry in entries):
            return _cheapest_split(project, names)
        shares = _parse_shares(entries)
        if shares is not None:
            return tuple(RegionalProject(project, name, share) for name, share in shares.items())

    rule = "must list each region once, either without shares or with shares that total at least 100%"
    raise InvalidInput(Problem("--regions", rule, regions, "write them like us-east-1=60%,eu-central-1=40%"))


def _parse_shares(entries: Sequence[Sequence[str]]) -> dict[str, float] | None:
    """Return each region's share, or None if one is missing or invalid, or if they do not cover the load."""
    try:
        shares = {name: float(text[:-1]) / 100 if text.endswith("%") else float(text) for name, text in entries}
    except ValueError:
        return None
    if all(0 < share <= 1 for share in shares.values()) and math.fsum(shares.values()) >= 1 - 1e-9:
        return shares
    return None


def _cheapest_split(project: ClassifierProject, regions: Sequence[str]) -> tuple[RegionalProject, ...]:
    """Return the cheapest way to divide the load among the regions, by dynamic programming over the regions."""
    options_by_region = [
        [RegionalProject(project, region, steps / LOAD_STEPS) for steps in range(1, LOAD_STEPS + 1)]
        for region in regions
    ]

    # Steps of the load -> the lowest cost of serving them in the regions so far, and the parts that achieve it.
    best: dict[int, tuple[float, tuple[RegionalProject, ...]]] = {0: (0.0, ())}
    conflicts: list[str] = []
    for options in options_by_region:
        without_region = dict(best)
        for steps, part in enumerate(options, start=1):
            try:
                usd = monthly_invoice_usd(part.plan())
            except Infeasible as error:
                conflicts += error.conflict
                break  # larger shares do not fit either

            for other_steps, (other_usd, other_parts) in without_region.items():
                total_steps = other_steps + steps
                if total_steps not in best or other_usd + usd < best[total_steps][0]:
                    best[total_steps] = (other_usd + usd, (*other_parts, part))

    if LOAD_STEPS not in best:
        max_steps = max(best)
        raise Infeasible(conflicts, [f"{max_steps / LOAD_STEPS:.0%} of the load"] if max_steps else [])
    return best[LOAD_STEPS][1]


def _write_regional_files(parts: Sequence[RegionalProject], folder: Path) -> list[str]:
    """Write each region's cluster files to a subfolder, and return notes for the user."""
    from coe.deploy.up.serve_config import write_cluster_files  # imports Ray

    folder.mkdir(exist_ok=True)
    notes = []
    for part in parts:
        notes += [f"{part.region}: {note}" for note in write_cluster_files(part, folder / part.region)]
        notes.append(f"wrote {folder / part.region}: each file includes usage instructions")

    gcp_regions = sum((folder / part.region / "gcp.yaml").exists() for part in parts)
    if gcp_regions > 1:
        notes.append(
            "gcp.yaml: start each region in a separate Google Cloud project, because their networks use the same IP "
            "ranges"
        )
    return notes
