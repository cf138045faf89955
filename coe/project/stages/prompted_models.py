"""The check of language models against the replies that they generate. Its warnings are cached in `.coe/replies/`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial

import numpy as np

from coe.errors import CoeError, gathered
from coe.io.data.dataset import DataSet, content_hashes
from coe.members.base import Batch, make_runner
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.hub.quantization import quantization_warning
from coe.members.hub.source import Source
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.types import Member, Pool
from coe.types.notes import Note, with_code

SCORED_ROWS = 64
"""The rows among which those for generation are chosen."""
SCORING_VERSION = "2"
"""Changes when a language model's stored outputs or times may no longer be those of the runner."""


def check_replies(project: ProjectFolder, pool: Pool, data: DataSet) -> None:
    """Check the language models of a pool, unless that was done with the same version of each.

    Raises:
        InvalidInput: A model writes other classes than its scores give, or none.
    """
    gathered(*(partial(_warnings, project, pool, member, data.x) for member in pool.members if member.is_prompted))


def reply_warnings(project: ProjectFolder, pool: Pool, x: Batch) -> list[Note]:
    """Return the warnings of `check_replies`. A model with a log is not run, so only its prompt is examined."""
    results = gathered(
        *(
            partial(_prompt_warnings, project, pool, member)
            if member.logged
            else partial(_warnings, project, pool, member, x)
            for member in pool.members
            if member.is_prompted
        )
    )
    return [warning for warnings in results for warning in warnings]


def quantization_warnings(project: ProjectFolder, pool: Pool) -> Iterator[str]:
    """Yield a warning for each quantized checkpoint that torch runs."""
    members = (member for member in pool.members if member.traits.loads_hub_model)
    yield from filter(None, (quantization_warning(Source(member, project.folder)) for member in members))


def _record(kind: str, project: ProjectFolder, pool: Pool, member: Member) -> tuple[str, dict[str, str]]:
    """Return the name and the inputs of a cached file."""
    inputs = {"model": fingerprint(member, project.folder), "classes": digest(*pool.classes)}
    return f"{kind}/{digest(member.name)[:16]}.json", inputs


def _prompt_warnings(project: ProjectFolder, pool: Pool, member: Member) -> list[Note]:
    def read_prompt() -> Iterator[Note]:
        with closing(make_runner(member, pool, project.folder)) as runner, suppress(CoeError):  # timing reports these
            runner.inner.load_without_weights()
            yield from with_code("costly_prompt", runner.inner.notes())

    return project.cache.get_notes(*_record("prompts", project, pool, member), read_prompt)


def _warnings(project: ProjectFolder, pool: Pool, member: Member, x: Batch) -> list[Note]:
    name, inputs = _record("replies", project, pool, member)
    return project.cache.get_notes(name, inputs, lambda: _read_replies(project, pool, member, x))


def _read_replies(project: ProjectFolder, pool: Pool, member: Member, x: Batch) -> list[Note]:
    # The choice depends on the texts alone, not on their order.
    rows = np.unique(content_hashes(x), return_index=True)[1][:SCORED_ROWS]

    step = f"reading the replies of {member.name}"
    project.progress(step, 0, 1)
    with using_all_cores(), closing(make_runner(member, pool, project.folder)) as runner:
        runner.load()
        warnings = list(with_code("unconfirmed_replies", runner.inner.check_replies(runner.inputs(x[rows]))))
        warnings += with_code("costly_prompt", runner.inner.notes())
    project.progress(step, 1, 1)
    return warnings
