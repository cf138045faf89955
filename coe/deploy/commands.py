"""The commands for a project of classifiers.

Methods import what they need when they are called, so that opening a project stays fast and does not load Ray.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from coe.errors import CannotCertify, Command, GateExceeded, InvalidInput, Problem, command_folder
from coe.io.storage import files
from coe.members.deployment_entry import running_applications
from coe.project import consent
from coe.project.folder import run_as_reader
from coe.project.history import pinned_histories
from coe.project.kind import (
    BenchOptions,
    Output,
    PlanOptions,
    ProjectKind,
    ReportOptions,
    SimulateOptions,
    Switch,
    json_text,
    price_age_notes,
    written_files_note,
)
from coe.types import FloatArray, Plan, Scenario

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from coe.deploy.services.identity import Intent
    from coe.deploy.services.project import ClassifierProject
    from coe.deploy.up.deployment import Deployment
    from coe.ledger.report.types import Report
    from coe.ledger.report.views.trade_offs import TradeOffs
    from coe.placement.simulator.simulation import Simulator
    from coe.project.check.result import Check
    from coe.project.folder import Notify
    from coe.project.kind import Load, WhatIf
    from coe.project.running import RunningService
    from coe.types.billing import BillingPeriod, Export, Statement

LONG_SIMULATION_S = 60.0
"""If a simulation is expected to take longer than this, the progress message says how long."""


class Classifiers(ProjectKind):
    """Models and labeled data, served as a certified cascade."""

    @cached_property
    def results(self) -> ClassifierProject:
        """The project with its predictions, cascades and plan."""
        from coe.deploy.services.project import ClassifierProject

        project = self.project
        if isinstance(project, ClassifierProject):
            return project

        results = ClassifierProject(project.folder, project.progress, project.go_on)
        results.cache.service = project.cache.service
        return results

    def actions(self) -> consent.Actions:
        return consent.of_members(self.project.folder, self.project.file)

    def check(self, *, svg: Path | None = None, as_json: bool = False) -> Output:
        from coe.project.refutation import is_unguarded

        check = self.estimate(load=None, what_if=None, is_brief=not as_json)

        notes = []
        if svg is not None:
            from coe.ledger.report.views.front_plot import front_plot

            files.write_text(svg, front_plot(self.results.front(), self._trade_offs(check.plan)))
            notes.append(f"wrote {svg}: {check.plan.workload.measure} versus cost")

        failure = None
        if check.refusal:
            what = "the cascade in coe.yaml" if check.is_written else "this cascade"
            failure = CannotCertify(f"{what} is not certified, so `coe up` and `serve run` will not deploy it")
        elif check.refutation and is_unguarded(self.project.file, check.plan):
            failure = CannotCertify("live traffic refutes the certificate, so no command will use this plan")

        if as_json:
            return Output(verbatim=json_text(check.as_dict()), notes=notes, failure=failure)
        if failure is None:
            notes += [*price_age_notes(check.plan.offers), _next_step(check, self.results)]
        return Output(str(check), notes=notes, failure=failure)

    def plan(self, options: PlanOptions, notify: Notify) -> Output:
        from coe.project.stages.trial import run_trial, trial_offer

        if options.regions is not None:
            from coe.deploy.services.regions import plan_regions

            return plan_regions(self.results, options.regions, options.write, as_json=options.as_json)

        if options.measure is not None and options.trial is not None:
            run_trial(
                self.results.stages.plans, options.measure, trial_offer(self.results.prices, options.trial), notify
            )
        elif options.measure is not None:
            self.results.measure(options.measure)

        if options.what_ifs:
            return self._compare(options)

        needs_details = options.as_json or options.has_details or options.write is not None
        plan = self.results.certified_plan(is_brief=not needs_details)

        output = self._output_plan(plan, options)
        return replace(output, notes=[*_write_plot(plan, options.svg), *output.notes])

    def _compare(self, options: PlanOptions) -> Output:
        """Show the project beside its what-ifs. `--yaml` and `--svg` describe the last one."""
        from coe.ledger.report.views.comparison import comparison_lines, comparison_page
        from coe.placement.diff import diff, format_diff
        from coe.project.keys.placement_key import plan_as_yaml
        from coe.project.what_if.comparison import compare

        rows = compare(self.results, self.results.stages, options.what_ifs, is_brief=not options.as_json)
        now, *variants = rows
        plans = [(variant.name, variant.plan) for variant in variants if variant.plan is not None]
        notes = _write_plot(plans[-1][1], options.svg)

        if options.html is not None:
            files.write_text(options.html, comparison_page(self.project.name, rows))
            notes.append(f"wrote {options.html}: open it in a browser")

        if options.as_json:
            return Output(verbatim=json_text([row.as_dict() for row in rows]), notes=notes)
        if options.as_yaml:
            return Output(verbatim=plan_as_yaml(plans[-1][1]), notes=notes)

        paragraphs = ["\n".join(comparison_lines(rows))]
        if options.has_details and now.plan is not None:
            paragraphs[:0] = [format_diff(diff(now.plan, plan, (now.name, name))) for name, plan in plans]
        return Output(verbatim="\n\n".join(text.strip("\n") for text in paragraphs), notes=notes)

    def _output_plan(self, plan: Plan, options: PlanOptions) -> Output:
        """Format, compare or write a plan, as the options specify."""
        from coe.project.check.placement_choice import placement_text
        from coe.project.keys.placement_key import plan_as_yaml

        if options.as_json:
            return Output(verbatim=plan.model_dump_json(indent=1, exclude_none=True))
        if options.as_yaml:
            return Output(verbatim=plan_as_yaml(plan))

        if options.against is not None:
            before = files.read(options.against, Plan)
            return _plan_diff(before, plan, (str(options.against), "now"), options.max_increase)

        if options.write is not None:
            from coe.deploy.up.serve_config import write_cluster_files
            from coe.project.stages.trial import trial_offer

            trial = None if options.trial is None else trial_offer(self.results.prices, options.trial)
            notes = write_cluster_files(self.results, options.write, trial)
            return Output(notes=[*notes, written_files_note(options.write)])

        placement = placement_text(self.results.stages.plans, plan, has_fleets=options.has_details)
        if not options.has_details:
            more = f"For batch sizes, alternatives, other loads and all notes: {Command('plan', '--details')}"
            return Output(f"{self.results.estimate(is_brief=True).overview(placement)}\n\n{more}")

        trade_offs = "\n".join(self._trade_offs(plan).lines())
        return Output(self.results.estimate().details(placement, trade_offs))

    def _trade_offs(self, plan: Plan) -> TradeOffs:
        from coe.cost.money import monthly
        from coe.ledger.report.views.trade_offs import TradeOffs
        from coe.placement.trade_offs import trade_offs
        from coe.project.stages.stored_advice import stored_advice

        stages = self.results.stages
        request = stages.plans.request([plan.cascade.unmonitored])
        front = stages.cascades.candidate_front()
        table = self.results.predictions()

        price = partial(trade_offs, plan, request, front, table)
        return stored_advice(
            self.results, "trade-offs", TradeOffs, request, price, monthly(plan), plan.cascade, front, table
        )

    def simulate(self, options: SimulateOptions) -> Output:
        from coe.placement.simulator.simulation import Simulation

        simulator = self._simulator(self._scenario(options), is_trace=options.trace is not None)
        arrival_s = _arrival_times(options, simulator.plan)

        step = "simulating"
        expected_s = simulator.lasts_s(len(arrival_s))
        if expected_s > LONG_SIMULATION_S:
            step += (
                f" {len(arrival_s):,} queries, which takes about {expected_s / 60:.0f} min "
                "(reduce it with --seconds or --load)"
            )
        self.project.progress(step, 0, 1)

        run = simulator.run(arrival_s, progress=partial(self.project.progress, step))
        simulation = Simulation(simulator.plan, (run,))
        failure = None if simulation.verdict.kept else GateExceeded([str(simulation.verdict)])
        if options.as_json:
            figures = json_text([{**asdict(run.figures), "engine": run.engine}])
            return Output(verbatim=figures, notes=run.warnings, failure=failure)
        return Output(verbatim=str(simulation), failure=failure)

    def dashboard(self, load_per_s: float | None) -> Callable[[Notify], None]:
        from coe.deploy.up.simulated_page import SimulatedTraffic, serve_dashboard

        simulator = self._simulator(scenario=None)
        progress = partial(self.project.progress, "simulating recent traffic")
        traffic = SimulatedTraffic(simulator, load_per_s or simulator.plan.workload.rate_per_s, progress)
        return partial(serve_dashboard, traffic)

    def _scenario(self, options: SimulateOptions) -> Scenario | None:
        """Return the scenario to simulate. The project's autoscaling applies unless the load is the planned peak."""
        scaling = self.project.file.service.scaling
        if options.scenario is not None:
            return files.read(options.scenario, Scenario).with_scaling(scaling)

        if scaling is None or (options.trace is None and options.load_per_s is None):
            return None
        return Scenario().with_scaling(scaling)

    def _simulator(self, scenario: Scenario | None, *, is_trace: bool = False) -> Simulator:
        """Set up a simulation of the plan on the test rows, or on the certification rows if there are none.

        With `at_peak`, only a trace has the quiet hours that earn the credit. Any other load starts with enough.
        """
        from coe.placement.corrections import reweighted
        from coe.placement.simulator.compiled_run import with_saved_credit
        from coe.placement.simulator.simulation import Simulator

        results = self.results
        plan, table, profiles = run_as_reader(
            results, "coe simulate", lambda: (results.plan(), results.predictions(), results.profiles())
        )

        rows = table.split("test" if (table.splits == "test").any() else "certification")
        rows = reweighted(rows, self.results.stages.plans.observed_reaches())
        listed_types = tuple(offer.node_type for offer in self.results.stages.plans.prices.offers)
        return Simulator(
            plan if is_trace else with_saved_credit(plan), profiles, rows, scenario, listed_types=listed_types
        )

    def up(
        self, *, local: bool = False, address: str | None = None, replace: bool = False, notify: Notify = lambda _: None
    ) -> RunningService:
        from coe.deploy.up.up import up

        return up(self.results, local=local, address=address, replace=replace, notify=notify)

    def switch_release(
        self,
        switch: Switch,
        *,
        local: bool = False,
        address: str | None = None,
        replace: bool = False,
        notify: Notify = lambda _: None,
    ) -> RunningService:
        from coe.deploy.up.up import up

        return up(self.results, local=local, address=address, replace=replace, switch=switch, notify=notify)

    def deploying(
        self, *, is_local: bool, needs_nodes: bool, is_config: bool, notify: Notify, intent: Intent | None = None
    ) -> AbstractContextManager[Deployment]:
        """Enter the deployment sequence for `serve run`, or with `is_config` for `serve deploy`."""
        from coe.deploy.up.deployment import deploying
        from coe.deploy.up.entrance import builder_entrance

        entrance = builder_entrance(self.project, is_local=is_local, needs_nodes=needs_nodes, is_config=is_config)
        return deploying(self.results, entrance if intent is None else replace(entrance, intent=intent), notify)

    def bench(self, options: BenchOptions) -> Output:
        from coe.deploy.up.bench import bench

        if options.requests is not None:
            rule = "applies only to an LLM gateway"
            raise InvalidInput(Problem("--requests", rule, str(options.requests), "remove it"))

        summary = bench(
            self.results, load=options.load_per_s, seconds=options.seconds, url=options.url, token=options.token
        )
        return Output(verbatim=summary)

    def report(self, options: ReportOptions) -> Output:
        from coe.deploy.services.bills import past_bills, report
        from coe.deploy.services.query_report import report_on_query
        from coe.ledger.report.views.text import render_brief, render_history, render_text
        from coe.project.job_records import job_report, jobs_of
        from coe.project.served_plan import SERVED

        if options.query_id is not None:
            return report_on_query(self.results, options.query_id, as_json=options.as_json)

        # A project that has only scored files reports on those jobs.
        project = self.project
        jobs = jobs_of(project)
        is_served = project.cache.path(SERVED).exists() or project.file.service.ledger.parquet is not None
        if jobs and not (is_served or options.html or options.benched or options.labels or options.lists_differing):
            return job_report(project, options.as_json)

        notes = [f"The jobs of `coe score` are not included: {Command('report', '--jobs')}"] if jobs else []
        if options.all_plans:
            bills = past_bills(self.results)
            if options.as_json:
                return Output(verbatim=json.dumps([bill.model_dump(mode="json") for bill in bills]), notes=notes)
            return Output(verbatim=render_history(bills), notes=notes)

        project.progress("reading the ledger", 0, 1)
        bill = report(self.results, benched=options.benched)
        if options.lists_differing or options.labels is not None:
            from coe.deploy.retraining.labeled_report import differing_queries, with_labels

            if options.labels is None:
                return differing_queries(self.results, bill)
            bill = with_labels(self.results, bill, options.labels)

        if options.html is not None:
            from coe.ledger.report.views.html import render_html
            from coe.project.check.placement_choice import stored_placement_sections

            placement = stored_placement_sections(project.cache, bill.plan_fingerprint)
            files.write_text(options.html, render_html(bill, appendix=placement))
            return Output(notes=[f"wrote {options.html}: open it in a browser"])

        if options.as_json:
            return Output(verbatim=bill.model_dump_json(indent=1))
        return Output(render_text(bill) if options.has_details else render_brief(bill), notes=notes)

    def estimate(self, load: Load, what_if: WhatIf, *, is_brief: bool = False) -> Check:
        from coe.deploy.services.shared_check import check_with_record

        return check_with_record(self.results, load, what_if, is_brief=is_brief)

    def find_plan(self, load: Load, what_if: WhatIf) -> Plan:
        from coe.deploy.services.project import ClassifierProject

        return ClassifierProject.plan(self.results, load=load, what_if=what_if)

    def cost_report(self) -> Report:
        from coe.deploy.services.bills import report

        return report(self.results)

    def charges(self, export: Export | None, period: BillingPeriod) -> Statement:
        from coe.deploy.services.charges import charges_of

        return charges_of(self.results, export, period)


def _write_plot(plan: Plan, path: Path | None) -> list[str]:
    """Write the plot of a plan if a path is given, and return the note that says so."""
    if path is None:
        return []

    from coe.placement.plan_plot import plan_plot

    files.write_text(path, plan_plot(plan))
    return [f"wrote {path}: a plot of the plan"]


def _next_step(check: Check, project: ClassifierProject) -> str:
    from coe.deploy.services.deployable import missing_data
    from coe.project.check.local_start import local_obstacle

    if check.is_choice_open:
        return "\nnext: choose in coe.yaml, as described above. Until then, coe up serves the more expensive plan"

    if (pinned := next(pinned_histories(project.cache), None)) is not None:
        resume = pinned.up_command("--resume")
        return f"\nnext: {resume}   (ends the pin, and deploys this plan)"
    if check.plan_change is not None and check.plan_change.changes_fleet:
        from coe.deploy.services.on_cluster import update_command

        return f"\nnext: {update_command(project)}   (applies the new plan)"
    if running_applications(check.plan):
        deploy = Command("up", "--address", "ADDRESS")
        return f"\nnext: {deploy}   (on your application's cluster)"
    if obstacle := local_obstacle(check.plan, None if missing_data(project) else project.profiles()):
        write = Command("plan", "--write", "cluster")
        return f"\nnext: {write}   (files for a cluster, since {obstacle})"

    folder = shlex.quote(str(command_folder.get() or "."))
    return f"\nnext: serve run coe.serve:app project={folder}   # details: {Command('plan', '--details')}"


def _arrival_times(options: SimulateOptions, plan: Plan) -> FloatArray:
    """Return the arrival times to simulate, in seconds: those of a trace, or else Poisson arrivals."""
    from coe.placement.simulator.arrivals import poisson, replay, stream
    from coe.placement.simulator.simulation import DURATION_S
    from coe.project.traces import read_trace

    if options.trace is None:
        rate_per_s = options.load_per_s or plan.workload.rate_per_s
        return poisson(stream(0, "arrivals"), rate_per_s, options.seconds or DURATION_S)

    arrival_s = replay(read_trace(options.trace)[0])
    return arrival_s if options.seconds is None else arrival_s[arrival_s < options.seconds]


def _plan_diff(before: Plan, after: Plan, names: tuple[str, str], max_increase: float | None) -> Output:
    """Compare two plans. The output is a failure if the cost per query rose by more than `max_increase`."""
    from coe.cost.increase import invoice_exemption
    from coe.placement.diff import diff, fleet_cost, format_diff

    changes = diff(before, after, names)

    failure = None
    if max_increase is not None and changes.cost_increase > max_increase + 1e-9:
        if exemption := invoice_exemption(fleet_cost(before), fleet_cost(after), max_increase):
            return Output(verbatim=format_diff(changes), notes=[exemption])

        failure = GateExceeded(
            [f"the cost per query rose by {changes.cost_increase:.1%}, more than the allowed {100 * max_increase:g}%"]
        )
    return Output(verbatim=format_diff(changes), failure=failure)
