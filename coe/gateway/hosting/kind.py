"""The commands for a gateway with self-hosted servers.

Each command imports its module when it runs, since the planner and Ray would slow the start of all the others.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from coe.gateway.project.kind import Gateway, refuse_options
from coe.project.kind import Load, Output, PlanOptions, SimulateOptions, WhatIf, written_files_note

if TYPE_CHECKING:
    from coe.gateway.project.check import Savings
    from coe.placement.servers.forecast import Forecast
    from coe.project.folder import Notify
    from coe.project.running import RunningService


class SelfHosted(Gateway):
    """A gateway with models whose servers `coe` plans and runs."""

    def _savings(self, load: Load, what_if: WhatIf) -> Savings:
        from coe.gateway.hosting.forecasts import estimate_savings

        return estimate_savings(self.project, load, what_if)

    def find_plan(self, load: Load, what_if: WhatIf) -> Forecast:
        from coe.gateway.hosting.forecasts import forecast_at

        return forecast_at(self.project, load, what_if)

    def plan(self, options: PlanOptions, notify: Notify) -> Output:
        from coe.gateway.hosting.forecasts import plan_output, require_promise

        refuse_options(
            svg=options.svg, regions=options.regions, yaml=options.as_yaml, trial=options.trial, html=options.html
        )
        require_promise(self.project)

        if options.measure is not None:
            from coe.gateway.hosting.measuring import measure_servers

            measure_servers(self.project, options.measure, notify)

        if options.write is not None:
            return Output(notes=[*self.write_cluster_files(options.write), written_files_note(options.write)])
        return plan_output(self.project, options)

    def write_cluster_files(self, folder: Path) -> tuple[str, ...]:
        """Write the files that start the plan's machines, and return notes for the reader."""
        from coe.gateway.hosting.cluster_files import write_cluster_files

        return write_cluster_files(self.project, folder)

    def simulate(self, options: SimulateOptions) -> Output:
        from coe.gateway.hosting.simulating import simulate_servers

        refuse_options(scenario=options.scenario)
        return simulate_servers(self.project, options)

    def up(
        self, *, local: bool = False, address: str | None = None, replace: bool = False, notify: Notify = lambda _: None
    ) -> RunningService:
        from coe.gateway.hosting.deployment import ServersRollout

        return ServersRollout(self.project, local=local, notify=notify).run(address, replace=replace)

    def status(self, service: RunningService) -> str:
        from coe.deploy.server_status import servers_in_words

        return servers_in_words(service.address, service.application)
