"""The common part of all readers of recorded predictions: options, member names, splits, and leaving out."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.types import MISSING_VOTE, Costs
from coe.types.tables import SPLITS, PredictionTable, Sample

DEFAULT_SPLITS = {"calibration": 0.5, "certification": 0.25, "test": 0.25}
_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9_.+\-/]")


@dataclass(frozen=True)
class PredictionOptions:
    """Options of an import.

    task: name of one of several data sets in a folder. members: only these, all by default. cost: name of the column that prices
    a call. splits: name -> share, drawn at random by `seed`. complete: leave out members with fewer answers than this share, then
    items that a member lacks; None keeps both, as missing votes. uncosted: `refuse` or `drop` members without a cost. extract,
    normalise: names of functions that get the answer from a text; see `extract`. sample: ``distinct`` where copies of one content
    count once, ``traffic`` where rows were drawn as requests come.
    """

    task: str = ""
    members: tuple[str, ...] = ()
    cost: str = ""
    splits: dict[str, float] = field(default_factory=lambda: dict(DEFAULT_SPLITS))
    seed: int = 0
    complete: float | None = None
    uncosted: str = "refuse"
    extract: str = "whole"
    normalise: str = "none"
    sample: Sample = "distinct"


@dataclass(frozen=True)
class Recorded:
    """A prediction table, the costs of its calls where these are recorded too, and notes for the user."""

    table: PredictionTable
    costs: Costs | None
    notes: tuple[str, ...] = ()


def finished(
    table: PredictionTable, costs: Costs | None, asked: PredictionOptions, notes: Iterable[str] = ()
) -> Recorded:
    """The import with members, items and costs left out as asked. Raises `InvalidInput` where nothing remains."""
    remarks = list(notes)
    table = replace(table, sample=asked.sample)
    if asked.members:
        table = table.only(asked.members)
    if costs is not None:
        table = _costed(table, costs, asked, remarks)
    if asked.complete is not None:
        table = _completed(table, asked.complete, remarks)
    silent = [m for m in table.members if (table.answers[:, table.members.index(m)] < 0).all()]
    if silent:
        remedy = "select the other models with --member"
        raise InvalidInput(Problem(f"model '{silent[0]}'", "has no answer for any item", remedy=remedy))
    return Recorded(table, costs, tuple(remarks))


def _costed(table: PredictionTable, costs: Costs, asked: PredictionOptions, remarks: list[str]) -> PredictionTable:
    lacking = [m for m in table.members if m not in costs.per_call and m not in costs.by_token]
    if not lacking:
        return table
    if asked.uncosted != "drop":
        remedy = "select the models to keep with --member, or add --drop-uncosted"
        raise InvalidInput(Problem("costs", f"no cost is recorded for {', '.join(lacking)}", remedy=remedy))
    remarks.append(f"excluded because no cost is recorded: {', '.join(lacking)}")
    return table.only([m for m in table.members if m not in lacking])


def _completed(table: PredictionTable, least: float, remarks: list[str]) -> PredictionTable:
    share = (table.answers != MISSING_VOTE).mean(axis=0)
    partial = [f"{m} ({s:.0%})" for m, s in zip(table.members, share, strict=True) if s < least]
    if partial:
        remarks.append(f"excluded because of too few answers: {', '.join(partial)}")
        table = table.only([m for m, s in zip(table.members, share, strict=True) if s >= least])
    whole = (table.answers != MISSING_VOTE).all(axis=1)
    if not whole.all():
        remarks.append(f"excluded {int((~whole).sum())} of {len(whole)} items that some model did not answer")
        table = table.rows(whole)
    return table


def member_names(found: Sequence[str], where: str) -> tuple[tuple[str, ...], list[str]]:
    """Names that cascades may use, and notes on those that had to change. Raises `InvalidInput` where two become one."""
    names = [_NOT_IN_NAMES.sub("-", n).lstrip("-_.+/") for n in found]
    changed = [f"'{old}' was renamed to {new}" for old, new in zip(found, names, strict=True) if old != new]
    for name in names:
        if names.count(name) > 1 or not name:
            raise InvalidInput(Problem(where, "every model needs a unique name", f"'{name}'"))
    return tuple(names), changed


def drawn_splits(items: NDArray[np.str_], shares: dict[str, float], seed: int) -> NDArray[np.str_]:
    """(items,) split names, drawn by the items' ids: the same item gets the same split in any order."""
    unknown = sorted(set(shares) - set(SPLITS))
    if unknown or not math.isclose(sum(shares.values()), 1) or min(shares.values()) < 0:
        found = ", ".join(f"{k}={v:g}" for k, v in shares.items())
        rule = f"must be fractions for {', '.join(SPLITS)} that sum to 1"
        raise InvalidInput(Problem("--splits", rule, found, "for example calibration=0.5,certification=0.25,test=0.25"))
    order = np.random.default_rng(seed).permutation(len(items))
    rank = np.empty(len(items), dtype=np.int64)
    rank[np.argsort(items, kind="stable")[order]] = np.arange(len(items))
    edges = np.round(np.cumsum(list(shares.values())) * len(items)).astype(np.int64)
    result: NDArray[np.str_] = np.array(list(shares), dtype=np.str_)[np.searchsorted(edges, rank, side="right")]
    return result


def rows_of(path: Path) -> tuple[list[str], list[list[str]]]:
    """Header and rows of a CSV file, plain or gzipped."""
    from coe.io.data.csv_tables import read_csv

    header, rows, _ = read_csv(path)
    return header, rows


def arrays_of(path: Path, *needed: str) -> dict[str, NDArray[np.generic]]:
    """The arrays of an NPZ file; `InvalidInput` where one of `needed` is missing."""
    from coe.io.storage.files import read_npz

    arrays = read_npz(path)
    lacking = [name for name in needed if name not in arrays]
    if lacking:
        raise InvalidInput(
            Problem(str(path), f"is missing the arrays {', '.join(lacking)}", f"the arrays {', '.join(arrays)}")
        )
    return arrays


def each_once(
    table: PredictionTable, asked: PredictionOptions, notes: list[str], *, drawn: bool = True
) -> PredictionTable:
    """The table with one row for each distinct content, and a note on the number of copies; a sample of traffic unchanged.

    Splits that were `drawn` by rows are drawn again, among contents.
    """
    once = replace(table, sample="traffic") if asked.sample == "traffic" else table.distinct()
    if len(once) == len(table):
        return once
    notes.append(f"{len(table) - len(once)} of {len(table)} rows are duplicates: each distinct row counts once")
    return with_splits(once, asked) if drawn else once


def with_splits(table: PredictionTable, asked: PredictionOptions) -> PredictionTable:
    """The table with new splits."""
    return replace(table, splits=drawn_splits(table.items, asked.splits, asked.seed))
