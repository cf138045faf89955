"""The commands for a project with routes between language models."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.project import consent
from coe.project.file import FILE
from coe.project.kind import (
    BenchOptions,
    Load,
    Output,
    PlanOptions,
    ProjectKind,
    ReportOptions,
    SimulateOptions,
    WhatIf,
    json_text,
    price_age_notes,
)

if TYPE_CHECKING:
    from coe.gateway.project.check import GatewayCheck, Savings
    from coe.gateway.routes.report import RoutesReport
    from coe.project.folder import Notify
    from coe.project.running import RunningService
    from coe.types.billing import BillingPeriod, Export, Statement


class Gateway(ProjectKind):
    """Hosted language models behind one base URL. It rents no machines, so it has no plan."""

    def actions(self) -> consent.Actions:
        return consent.of_routes(self.project.folder, self.project.file)

    def check(self, *, svg: Path | None = None, as_json: bool = False) -> Output:
        refuse_options(svg=svg)
        check = self.estimate(None, None)
        if as_json:
            return Output(verbatim=json_text(check.as_dict()), notes=check.savings.notes)
        notes = [
            *check.savings.notes,
            *(f"\n{note}" for note in check.warnings),
            *price_age_notes(check.list_prices),
            f"\nnext: {Command('up', '--local')}, or {Command('check', 'requests.jsonl', takes_folder=False)} "
            "(estimates the first route's savings from a log)",
        ]
        return Output(check.savings.text, check.routes, notes)

    def estimate(self, load: Load, what_if: WhatIf) -> GatewayCheck:
        from coe.gateway.project.check import GatewayCheck
        from coe.gateway.project.config import complete_config

        savings = self._savings(load, what_if)
        return GatewayCheck(complete_config(self.project), savings)

    def _savings(self, load: Load, what_if: WhatIf) -> Savings:
        """Estimate the savings from self-hosted models, of which this kind has none."""
        from coe.gateway.project.check import Savings

        if load is not None or what_if:
            raise self._no_plan()
        return Savings()

    def find_plan(self, load: Load, what_if: WhatIf) -> object:
        del load, what_if
        raise self._no_plan()

    def plan(self, options: PlanOptions, notify: Notify) -> Output:
        del options, notify
        raise self._no_plan()

    def simulate(self, options: SimulateOptions) -> Output:
        del options
        raise self._no_plan()

    def dashboard(self, load_per_s: float | None) -> Callable[[Notify], None]:
        del load_per_s
        raise InvalidInput(_not_an_option("page"))

    def _no_plan(self) -> InvalidInput:
        rule = "describes an LLM gateway, not classifiers"
        remedy = (
            f"list its routes with `{Command('check')}`, or estimate savings with "
            f"`{Command('check', 'requests.jsonl', takes_folder=False)}`"
        )
        return InvalidInput(Problem(str(self.project.folder / FILE), rule, remedy=remedy))

    def up(
        self, *, local: bool = False, address: str | None = None, replace: bool = False, notify: Notify = lambda _: None
    ) -> RunningService:
        from coe.gateway.project.deployment import GatewayRollout

        return GatewayRollout(self.project, local=local, notify=notify).run(address, replace=replace)

    def bench(self, options: BenchOptions) -> Output:
        from coe.gateway.project.bench import bench_routes

        result = bench_routes(
            self.project,
            load=options.load_per_s,
            seconds=options.seconds,
            url=options.url,
            token=options.token,
            log=options.requests,
        )
        return Output(verbatim=result)

    def report(self, options: ReportOptions) -> Output:
        from coe.gateway.project.bills import in_words

        refuse_options(
            bench=options.benched,
            all=options.all_plans,
            labels=options.labels,
            differing=options.lists_differing,
            query=options.query_id,
        )
        bill = self.cost_report()
        if options.html is not None:
            from coe.gateway.routes.page import as_page

            files.write_text(options.html, as_page(bill))
            return Output(notes=[f"wrote {options.html}: open it in a browser"])
        return Output(verbatim=bill.model_dump_json(indent=1)) if options.as_json else Output(in_words(bill))

    def cost_report(self) -> RoutesReport:
        from coe.gateway.project.bills import report

        return report(self.project)

    def charges(self, export: Export | None, period: BillingPeriod) -> Statement:
        from coe.gateway.project.bills import charges_of

        return charges_of(self.project, export, period)


def refuse_options(**given: object) -> None:
    """Raise `InvalidInput` where one of these options, which only classifiers have, is given."""
    if problems := [_not_an_option(name) for name, value in given.items() if value]:
        raise InvalidInput(problems)


def _not_an_option(name: str) -> Problem:
    return Problem(f"--{name}", "applies to classifiers, not to an LLM gateway", remedy="remove it")
