"""The commands for a gateway with self-hosted servers."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coe.errors import Command, GateExceeded, Infeasible, InvalidInput, Problem
from coe.gateway.project.kind import Gateway, refuse_options
from coe.io.storage import files
from coe.project.file import FILE
from coe.project.kind import Load, Output, PlanOptions, SimulateOptions, WhatIf, json_text, written_files_note

if TYPE_CHECKING:
    from coe.gateway.project.check import Savings
    from coe.placement.servers.forecast import Forecast
    from coe.project.folder import Notify
    from coe.project.running import RunningService

SIMULATED_REQUESTS, SIMULATED_S = 10_000, 600.0
"""A simulation has at least so many requests and seconds, unless told otherwise."""


class SelfHosted(Gateway):
    """A gateway with models whose servers `coe` plans and runs."""

    def _savings(self, load: Load, what_if: WhatIf) -> Savings:
        """Estimate the savings from the self-hosted models, if the project has a load and instance types."""
        from coe.gateway.hosting.plan import served_models
        from coe.gateway.project.check import Savings
        from coe.placement.servers.report import verdict_text
        from coe.project.offers import offer_warnings, offers_of

        can_plan = self.project.file.promise is not None and bool(self.project.file.machines)
        if not can_plan and load is None and not what_if:
            served_models(self.project)  # validates their entries
            note = f"\nTo estimate the savings from self-hosting, set {self._missing_keys()}."
            return Savings(notes=[note])

        forecast = self.find_plan(load, what_if)
        available = offers_of(self.project.file, FILE).offers
        planned = [rented.offer for rented in forecast.now.plan.machines]
        warnings = list(offer_warnings(self.project.file, available, planned))
        return Savings(verdict_text(forecast), {"forecast": forecast.model_dump(mode="json")}, warnings)

    def find_plan(self, load: Load, what_if: WhatIf) -> Forecast:
        self._need_promise()
        changes = {} if load is None else {"load": load}
        return self._forecast({**changes, **(what_if or {})})

    def plan(self, options: PlanOptions, notify: Notify) -> Output:
        from coe.placement.servers.report import plan_text

        refuse_options(
            svg=options.svg, regions=options.regions, yaml=options.as_yaml, trial=options.trial, html=options.html
        )
        self._need_promise()
        if options.measure is not None:
            from coe.gateway.hosting.measuring import measure_servers

            measure_servers(self.project, options.measure, notify)
        if options.write is not None:
            return Output(notes=[*self.write_cluster_files(options.write), written_files_note(options.write)])
        if options.what_ifs:
            return self._compare(options)

        forecast = self._forecast()
        if options.as_json:
            return Output(verbatim=forecast.model_dump_json(indent=1))
        if options.against is not None:
            return _difference(options.against, forecast, options.max_increase)
        is_timed = all(each.origin in ("measured", "imported") for each in forecast.now.plan.placements)
        return Output(plan_text(forecast), notes=[f"\nnext: {Command('up') if is_timed else self._measure_command()}"])

    def _compare(self, options: PlanOptions) -> Output:
        """Show each what-if beside the project. As JSON, there is one forecast for each."""
        from coe.placement.servers.report import difference_text, plan_text
        from coe.project.what_if.edits import describe

        forecasts = {describe(changes): self._forecast(changes) for changes in options.what_ifs}
        if options.as_json:
            return Output(verbatim="\n".join(forecast.model_dump_json(indent=1) for forecast in forecasts.values()))

        try:
            now = self._forecast()
        except Infeasible:  # a change is what makes a plan possible
            return Output("\n\n".join(map(plan_text, forecasts.values())))
        return Output("\n\n".join(difference_text(now, each, ("now", name)) for name, each in forecasts.items()))

    def write_cluster_files(self, folder: Path) -> tuple[str, ...]:
        """Write the files that start the plan's machines, and return notes for the reader."""
        from coe.deploy.services.cluster_files import refuse_own_folder, write_files
        from coe.gateway.hosting.cluster_notes import STATE_THERE, cluster_notes
        from coe.gateway.hosting.plan import server_plan
        from coe.gateway.hosting.serve_config import files_of_servers, serve_file

        project = self.project
        refuse_own_folder(project, folder)
        plan = server_plan(project)

        def config(code: str, tokens: str | None) -> dict[str, Any]:
            return serve_file(project, plan, code=code, folder=STATE_THERE, tokens=tokens)

        named = [files_of_servers(project, plan), project.file.routes]
        return (*write_files(project, plan, named, config, folder), *cluster_notes(project, plan))

    def simulate(self, options: SimulateOptions) -> Output:
        from coe.gateway.hosting.plan import served_routes
        from coe.gateway.hosting.traffic import read_lengths
        from coe.placement.servers.forecast import basis_of
        from coe.placement.servers.queueing import Lengths
        from coe.placement.servers.simulation import check_requests, run_servers, runs_text, verdict_of
        from coe.placement.simulator.arrivals import poisson, replay, stream
        from coe.project.traces import read_trace

        refuse_options(scenario=options.scenario)
        self._need_promise()
        routes, lengths = served_routes(self.project), None
        if routes.untimed:
            rule, remedy = "cannot be simulated until its throughput is known", self._measure_command()
            raise InvalidInput(Problem(f"{FILE}: models.{name}", rule, remedy=remedy) for name in routes.untimed)
        if options.trace is None:
            rate_per_s = options.load_per_s or routes.workload.rate_per_s
            seconds = options.seconds or max(SIMULATED_S, SIMULATED_REQUESTS / rate_per_s)
            check_requests(rate_per_s * seconds)
            arrival_s = poisson(stream(0, "arrivals"), rate_per_s, seconds)
        else:
            arrival_s = replay(read_trace(options.trace)[0])
            seconds = max(1.0, min(float(arrival_s[-1]), options.seconds or float("inf")))
            arrival_s = arrival_s[arrival_s <= seconds]
            if lengths := read_lengths(options.trace):
                lengths = Lengths(lengths.prompt[: len(arrival_s)], lengths.completion[: len(arrival_s)])
        check_requests(len(arrival_s))
        self.project.progress("simulating", 0, 1)
        placed = routes.place_all()
        runs = [run_servers(routes, phase, each, arrival_s, seconds, lengths) for phase, each in placed.items()]
        is_kept, verdict = verdict_of(runs, routes.workload)
        failure = None if is_kept else GateExceeded([verdict])
        if options.as_json:
            return Output(verbatim=json_text([asdict(run) for run in runs]), failure=failure)
        own = (
            [f"Request lengths come from {options.trace}; the plan was made for the lengths below."] if lengths else []
        )
        return Output(runs_text(runs, routes.workload, [*own, *basis_of(routes, placed.values())]), failure=failure)

    def up(
        self, *, local: bool = False, address: str | None = None, replace: bool = False, notify: Notify = lambda _: None
    ) -> RunningService:
        from coe.gateway.hosting.deployment import ServersRollout

        return ServersRollout(self.project, local=local, notify=notify).run(address, replace=replace)

    def status(self, service: RunningService) -> str:
        from coe.deploy.server_status import servers_in_words

        return servers_in_words(service.address, service.application)

    def _forecast(self, what_if: WhatIf = None) -> Forecast:
        from coe.gateway.hosting.plan import served_routes
        from coe.placement.servers.forecast import forecast

        self.project.progress("optimizing the placement", 0, 1)
        return forecast(served_routes(self.project, what_if))

    def _need_promise(self) -> None:
        if self.project.file.promise is None:
            remedy = f"write {self._missing_keys()}"
            raise InvalidInput(Problem(f"{FILE}: promise", "is required for a plan", remedy=remedy))

    def _missing_keys(self) -> str:
        """Return examples of the keys that a plan needs and `coe.yaml` lacks."""
        file = self.project.file
        examples = {"`machines: [aws/g6e.xlarge]`": file.machines, "`promise: {load: 20/s, p99: 10 s}`": file.promise}
        return " and ".join(example for example, value in examples.items() if not value)

    def _measure_command(self) -> str:
        from coe.cost.machines import is_here

        return f"{Command('plan', '--measure')} {'here' if is_here(self.project.file.machines) else 'ADDRESS'}"


def _difference(older: Path, forecast: Forecast, max_increase: float | None) -> Output:
    """The differences from the forecast in a file; a failure where a request costs more than allowed."""
    from coe.cost.increase import invoice_exemption
    from coe.placement.servers.forecast import Forecast
    from coe.placement.servers.report import difference_text

    before, failure = files.read(older, Forecast), None
    text = difference_text(before, forecast, (str(older), "now"))
    old, new = (each.saving.usd / each.load_per_s for each in (before, forecast))
    if max_increase is not None and new > old * (1 + max_increase + 1e-9):
        if exemption := invoice_exemption(before.fleet_cost, forecast.fleet_cost, max_increase):
            return Output(text, notes=[exemption])

        more = f"{new / old - 1:.1%}" if old else "an amount above zero"
        failure = GateExceeded([f"the cost per request rose by {more}, more than the allowed {100 * max_increase:g}%"])
    return Output(text, failure=failure)
