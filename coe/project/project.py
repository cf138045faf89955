"""`coe.Project`, the Python interface to a folder with a `coe.yaml`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from coe.project.classifiers.project import ClassifierProject
from coe.project.folder import Confirm, Progress
from coe.project.kind import Load, WhatIf
from coe.project.opening import has_self_hosted_models, kind_of

if TYPE_CHECKING:
    from coe.project.classifiers.check.result import Check
    from coe.project.running import RunningService
    from coe.report.types import Report
    from coe.types import Plan


class Project(ClassifierProject):
    """A project folder with a `coe.yaml`: classifiers, or an LLM gateway.

    `check`, `plan`, `up`, `report` and `down` do what the commands of the same names do. The other methods, such as
    `predictions` and `cascades`, return the intermediate results of classifiers, and raise `InvalidInput` for a
    gateway. Results are computed on first use, cached in `.coe`, and recomputed only when their inputs change.

    Args:
        folder: The project folder.
        progress: Called during long steps with the step's name, the work done and the total work.
        go_on: Called with a cost estimate before paid requests are sent to hosted models, and returns True to
            approve them. Without it, no paid requests are sent.

    Attributes:
        folder: The project folder.
        file: The parsed `coe.yaml`.
        name: The project's name.

    Raises:
        InvalidInput: The folder has no valid `coe.yaml`.

    >>> project = coe.Project(".")                      # the same as coe.open(".")
    >>> project.plan(load="400/s").workload.rate_per_s
    400.0
    """

    @property
    def has_servers(self) -> bool:
        """Whether the project has self-hosted LLMs that `coe` starts."""
        return has_self_hosted_models(self)

    # `| Any` in a return type stands for a gateway's result, so that code for classifiers needs no cast.

    def check(self, *, load: Load = None, what_if: WhatIf = None) -> Check | Any:
        """Estimate the monthly cost and the savings over the baseline, like `coe check`.

        An explicit cascade that fails certification is still priced; the result's `refusal` then gives the reason.
        For a gateway, the result lists the routes, and the savings from self-hosted models if there are any.

        Args:
            load: Overrides the planned load, as in `plan`.
            what_if: Overrides prices and requirements, as in `plan`.

        Returns:
            A `Check`, or a `GatewayCheck` for a gateway. Print it for a summary, or call `as_dict()` for the figures.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        return kind_of(self).estimate(load, what_if)

    def plan(self, *, load: Load = None, what_if: WhatIf = None) -> Plan | Any:
        """Find the cheapest plan that `cascade` and `placement` in `coe.yaml` allow.

        Plans made with `load` or `what_if` are not cached.

        Args:
            load: Overrides the planned load, such as ``"400/s"``.
            what_if: Overrides prices and requirements, such as ``{"aws/g4dn.xlarge": 0.10, "p99": "100 ms"}``.

        Returns:
            A `Plan`, or a `Forecast` for a gateway with self-hosted models. `coe plan --json` prints the same.

        Raises:
            Infeasible: No plan meets all requirements.
            CannotCertify: The cascade in `coe.yaml` fails certification.
            InvalidInput: The project is a gateway without self-hosted models, which has no nodes to plan.
        """
        return kind_of(self).find_plan(load, what_if)

    def up(self, *, local: bool = False, address: str | None = None) -> RunningService:
        """Deploy the plan and wait until the service is ready. Launches no cloud instances.

        Args:
            local: Run every model on this machine.
            address: The Ray cluster's address. Defaults to ``RAY_ADDRESS``.

        Returns:
            The running service; `url` is its base URL.

        Raises:
            Unavailable: The cluster is unreachable or lacks planned nodes, or the deployment failed.
        """
        return kind_of(self).up(local=local, address=address)

    def report(self) -> Report | Any:
        """Return the service's cost report so far, with a comparison against the baseline.

        Returns:
            A `Report`, or a `RoutesReport` for a gateway. `coe report --json` prints the same.

        Raises:
            InvalidInput: The classifiers have not been deployed.
            Unavailable: The gateway has written no records on this machine.
        """
        return kind_of(self).cost_report()

    def down(self) -> bool:
        """Stop what `up` started.

        Returns:
            False if nothing was running.
        """
        from coe.project.shutdown import down

        return down(self)


def open_project(folder: str | Path = ".", progress: Progress | None = None, go_on: Confirm | None = None) -> Project:
    """Open a project folder.

    Args:
        folder: A folder with a `coe.yaml`.
        progress: Called during long steps with the step's name, the work done and the total work.
        go_on: Called with a cost estimate before paid requests are sent to hosted models, and returns True to
            approve them. Without it, no paid requests are sent.

    Returns:
        The `Project`.

    Raises:
        InvalidInput: `coe.yaml` is missing or invalid. The error lists every problem.

    >>> print(coe.open(".").check())
    About $... a month saved (...%): $... instead of $... for large alone.
    ...
    """
    return Project(folder, progress, go_on)
