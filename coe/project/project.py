"""A folder with a `coe.yaml`: its results, and its service on a cluster.

project = coe.open(".")
print(project.check())
plan = project.plan(load="400/s")
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from coe.project.classifiers.results import ProjectResults
from coe.project.folder import GoOn, Progress
from coe.project.opening import kind_of
from coe.types.servers import is_served

if TYPE_CHECKING:
    from coe.project.running import RunningService
    from coe.report.types import Report


class Project(ProjectResults):
    """A folder with a `coe.yaml`. Call the method for the result you need; only stale results are made again.

    >>> project = coe.Project(".")                      # the same as coe.open(".")
    >>> project.plan(load="400/s").workload.rate_per_s
    400.0
    """

    @property
    def has_servers(self) -> bool:
        """True where `coe` starts the server of one of the project's language models."""
        return any(map(is_served, self.file.models.values()))

    def up(self, *, local: bool = False, address: str | None = None) -> RunningService:
        """Deploy the `plan`, and return when it answers. It rents nothing."""
        return kind_of(self).up(local=local, address=address)

    def report(self) -> Report:
        """The bill of the service so far, and its alternative: the cost of the best single model."""
        from coe.project.classifiers.bills import report

        return report(self)

    def down(self) -> bool:
        """End what `up` began; False where nothing was running."""
        from coe.project.shutdown import down

        return down(self)


def open_project(folder: str | Path = ".", progress: Progress | None = None, go_on: GoOn | None = None) -> Project:
    """The project of a folder with a `coe.yaml`. Raises `InvalidInput` with every mistake in that file.

    >>> print(coe.open(".").check())
    About $... a month saved (...%): $... instead of $... for large alone.
    ...
    """
    return Project(folder, progress, go_on)
