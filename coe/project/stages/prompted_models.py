"""The check of language models against the replies that they generate. Its warnings are cached in `.coe/replies/`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial

from coe.errors import CoeError, gathered
from coe.io.data.dataset import DataSet
from coe.members.base import Batch, make_runner
from coe.members.checks.replies import compare_replies
from coe.members.code import fingerprint
from coe.members.hub.quantization import quantization_warning
from coe.members.hub.source import Source
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.project.stages.model_records import ModelRecords
from coe.types import Member, Pool
from coe.types.notes import Note, with_code

SCORING_VERSION = "2"
"""Changes when a language model's stored outputs or times may no longer be those of the runner."""


def check_replies(project: ProjectFolder, pool: Pool, data: DataSet) -> None:
    """Run the test of replies before language models are run on all rows. `check_models` then finds its result.

    Raises:
        InvalidInput: A model writes other classes than its scores give, or none.
    """
    records = ModelRecords(project, pool)

    def check(member: Member) -> list[Note]:
        return records.notes("replies", member, partial(_read_replies, project, pool, member, data.x))

    gathered(*(partial(check, member) for member in pool.members if member.is_prompted))


def prompt_warnings(project: ProjectFolder, pool: Pool) -> list[Note]:
    """Return the warnings about the prompts of logged models, whose replies are not tested."""
    logged = [member for member in pool.members if member.is_prompted and member.logged]
    results = gathered(*(partial(_prompt_warnings, project, pool, member) for member in logged))
    return [warning for warnings in results for warning in warnings]


def quantization_warnings(project: ProjectFolder, pool: Pool) -> Iterator[str]:
    """Yield a warning for each quantized checkpoint that torch runs."""
    members = (member for member in pool.members if member.traits.loads_hub_model)
    yield from filter(None, (quantization_warning(Source(member, project.folder)) for member in members))


def _prompt_warnings(project: ProjectFolder, pool: Pool, member: Member) -> list[Note]:
    def read_prompt() -> Iterator[Note]:
        with closing(make_runner(member, pool, project.folder)) as runner, suppress(CoeError):  # timing reports these
            runner.inner.load_without_weights()
            yield from with_code("costly_prompt", runner.inner.notes())

    inputs = {"model": fingerprint(member, project.folder), "classes": digest(*pool.classes)}
    return project.cache.get_notes(f"prompts/{digest(member.name)[:16]}.json", inputs, read_prompt)


def _read_replies(project: ProjectFolder, pool: Pool, member: Member, x: Batch) -> list[Note]:
    step = f"reading the replies of {member.name}"
    project.progress(step, 0, 1)
    warnings = compare_replies(member, pool, project.folder, x)
    project.progress(step, 1, 1)
    return warnings
