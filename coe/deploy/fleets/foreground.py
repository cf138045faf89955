"""The applications of a fleet that one `serve run` command deploys, updates and deletes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from coe.deploy.fleets.deployment import tenants_to_deploy
from coe.deploy.fleets.folder import FleetFolder, naming_project
from coe.deploy.fleets.tenancy import Tenant
from coe.deploy.flow import Log
from coe.deploy.run_command import ForegroundApplication, RunCommand
from coe.errors import InvalidInput, Problem
from coe.project.services import naming_application


class ForegroundFleet(ForegroundApplication):
    """A `ForegroundApplication` for each project of a fleet.

    Raises:
        InvalidInput: The command has a flag that applies to one application.
    """

    def __init__(self, folder: Path, command: RunCommand, log: Log) -> None:
        for flag, value in {"--name": command.name, "--route-prefix": command.route_prefix}.items():
            if value is not None:
                rule = "does not apply to a fleet, whose projects have their own names and routes"
                raise InvalidInput(Problem(flag, rule, value, "remove it"))

        super().__init__(command, log)
        self._folder = folder
        self._applications: dict[str, ForegroundApplication] = {}
        self._owned: set[str] = set()
        """The projects that end with this command. One that ran before counts only after a complete update."""
        self._served: FleetFolder | None = None
        """The fleet, once all of it runs on a cluster."""

    def deploy_each(
        self, deploy: Callable[[Tenant, ForegroundApplication], None], *, is_local: bool, needs_nodes: bool
    ) -> None:
        """Plan the fleet, and call `deploy` for each project."""
        fleet = FleetFolder(self._folder)
        for tenant in tenants_to_deploy(fleet, is_local=is_local, needs_nodes=needs_nodes):
            application = self._applications.setdefault(tenant.name, ForegroundApplication(self._command, self._log))
            if tenant.running is None:
                self._owned.add(tenant.name)

            name = tenant.name if tenant.running is None else tenant.running.application
            with naming_project(tenant.folder), naming_application(name):
                deploy(tenant, application)

        self._owned.update(self._applications)
        self._served = None if is_local else fleet

    def delete(self) -> None:
        """Delete the owned applications. The first may have started Ray Serve, so it goes last."""
        for name, application in reversed(self._applications.items()):
            if name in self._owned:
                application.delete()

        if self._served is not None:
            self._served.forget_served()
