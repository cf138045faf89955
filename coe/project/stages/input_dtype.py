"""Decides whether a project's models receive integer data as integers or as float32."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import CoeError, InvalidInput, Problem
from coe.io.data.dataset import DataSet, content_hashes
from coe.io.data.input_tensors import flat_dtype, join_tensors
from coe.io.data.integers import as_integers, integer_rule
from coe.io.data.rounding import WHOLE_BELOW, refuse_joined
from coe.members.code import fingerprint
from coe.members.shorthand import member_from
from coe.project.cache import digest
from coe.project.file import Data
from coe.project.folder import ProjectFolder, location
from coe.types import Member, Pool

PROBED_ROWS = 32


def with_input_dtype(project: ProjectFolder, settings: Data, rows: DataSet) -> DataSet:
    """Return the rows in the type of `data.dtype`. By default, that is int64 only if a torch module needs it.

    Raises:
        InvalidInput: The type cannot hold the data.
    """
    if settings.tensors:
        return _with_tensors(project, settings, rows)

    if settings.dtype not in (None, "float32"):
        integers = as_integers(rows.x, settings.dtype)
        if integers is None:
            rule = f"{settings.file} {integer_rule(settings.dtype)}"
            raise InvalidInput(Problem(location(project, "data.dtype"), rule, remedy="remove this key"))
        return replace(rows, x=integers)

    if rows.x.dtype.kind not in "iu":
        return rows
    if _needs_integers(project, rows.x):
        return with_input_dtype(project, settings.model_copy(update={"dtype": "int64"}), rows)

    refuse_joined(str(project.folder / settings.file), {"x": rows.x})
    return replace(rows, x=rows.x.astype(np.float32))


def _with_tensors(project: ProjectFolder, settings: Data, rows: DataSet) -> DataSet:
    """Return the rows in the one type that holds all of `data.tensors`, after checking that they fit these."""
    layout = settings.tensors
    where = location(project, "data.tensors")

    names = [tensor.name for tensor in layout]
    if any(names) and (not all(names) or len(set(names)) < len(names)):
        raise InvalidInput(Problem(where, "must all have different names, or none", ", ".join(names)))
    if settings.dtype is not None:
        raise InvalidInput(Problem(where, "cannot be combined with `dtype`", remedy="remove `dtype` from `data`"))

    sizes = [tensor.size for tensor in layout]
    if rows.x.dtype.kind not in "fiu" or rows.x.shape[1:] != (sum(sizes),):
        rule = f"needs rows of {sum(sizes):,} numbers"
        raise InvalidInput(Problem(where, rule, f"{rows.x.dtype} of shape {rows.x.shape[1:]} in {settings.file}"))

    parts = np.split(rows.x, np.cumsum(sizes)[:-1], axis=1)
    arrays = [part.reshape(len(part), *tensor.shape) for part, tensor in zip(parts, layout, strict=True)]
    return replace(rows, x=join_tensors(where, arrays, layout, flat_dtype(layout)))


def rounding_problems(project: ProjectFolder, settings: Data, pool: Pool, x: NDArray[Any]) -> Iterator[Problem]:
    """Yield a problem if float32 rounds integers for a model that could take them exactly."""
    names = [member.name for member in pool.members if member.traits.calls_function or member.traits.loads_onnx_graph]
    if not names or settings.dtype is not None or settings.tensors or x.dtype != np.float32:
        return

    if max(x.max(), -x.min()) >= WHOLE_BELOW and (x == np.floor(x)).all():
        rule = f"must say how {', '.join(names)} should get integers above {WHOLE_BELOW:,}, which float32 rounds"
        remedy = "if they are IDs, add `dtype: int64` to `data`; otherwise, add `dtype: float32`"
        yield Problem(location(project, "data.dtype"), rule, remedy=remedy)


def _needs_integers(project: ProjectFolder, x: NDArray[Any]) -> bool:
    """Return whether float32 makes any torch module fail, or changes its outputs."""
    flat = x.reshape(len(x), -1)
    magnitudes = np.maximum(flat.max(axis=1), -flat.min(axis=1).astype(np.float64))
    largest = x[np.argsort(magnitudes, kind="stable")[-PROBED_ROWS:]].astype(np.int64)

    with suppress(CoeError):  # invalid models are reported when they are loaded
        members = [member_from(name, entry, project.folder) for name, entry in project.file.models.items()]
        return any(
            project.cache.get_json(
                f"input-dtypes/{digest(member.name)[:16]}.json",
                {"model": fingerprint(member, project.folder), "rows": digest(*content_hashes(largest))},
                bool,
                partial(_probe, project, member, largest),
            )
            for member in members
            if member.traits.loads_torch_module
        )
    return False


def _probe(project: ProjectFolder, member: Member, x: NDArray[Any]) -> bool:
    from coe.members.runners.torch_runner import needs_integers

    return needs_integers(member, project.folder, x)
