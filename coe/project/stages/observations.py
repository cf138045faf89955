"""The measurements of a project's services that its plans use, which `coe check` stores in `.coe`.

Other commands only read them, so `coe up` deploys the plan that `coe check` has printed.
"""

from __future__ import annotations

from dataclasses import replace

from coe.errors import Command, InvalidInput
from coe.io.storage import files
from coe.project.cache import ProjectCache
from coe.types.observations import Observations

OBSERVATIONS_FILE = "observations.json"


def stored_observations(cache: ProjectCache) -> Observations | None:
    """Return the stored observations, or None if there is no such file.

    Raises:
        InvalidInput: The file cannot be read. Planning without it could bring back a plan that missed its SLO.
    """
    path = cache.path(OBSERVATIONS_FILE)
    if not path.exists():
        return None

    try:
        return files.read(path, Observations)
    except InvalidInput as error:
        remedy = f"delete it, and run {Command('check')} to read the ledger again"
        raise InvalidInput(replace(problem, remedy=problem.remedy or remedy) for problem in error.problems) from None


def store_observations(cache: ProjectCache, observations: Observations) -> None:
    """Have later plans use these observations."""
    cache.make_folder()
    files.write(cache.path(OBSERVATIONS_FILE), observations)
