"""Published measurements, read strictly into profiles. One module per format.

Adding a format is one function ``read(path, asked) -> Reading`` and one line in `READERS`; a dotted path
``package.module:function`` works as a kind, too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from coe.cost.sources import shown
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.members.profiling.importers import mlperf, mlperf_log, perf_analyzer, timm, vllm
from coe.members.profiling.importers.estimates import estimate_profiles, read_work
from coe.members.profiling.importers.options import TYPES, ProfileOptions, ProfileReading, profiles_of
from coe.types import Profiles
from coe.utils.plugins import resolve

Reader = Callable[[Path, ProfileOptions], ProfileReading]


def read_yaml(path: Path, asked: ProfileOptions) -> ProfileReading:
    """Profiles of ours, to merge with others or to estimate from."""
    found = files.read(path, Profiles).profiles
    reading = ProfileReading(path.name, found[0].date)
    reading.profiles += [
        p
        for p in found
        if asked.keeps_member(p.member) and (not asked.accelerators or p.accelerator in asked.accelerators)
    ]
    return reading


READERS: dict[str, Reader] = {
    "timm": timm.read,
    "mlperf": mlperf.read,
    "mlperf-log": mlperf_log.read,
    "perf-analyzer": perf_analyzer.read,
    "vllm": vllm.read,
    "yaml": read_yaml,
}
"""Kind -> reader; `coe import profiles KIND FILE`."""


def import_profiles(
    kind: str, paths: Sequence[Path], asked: ProfileOptions, estimate_on: Sequence[str] = (), work: Path | None = None
) -> tuple[Profiles, tuple[str, ...]]:
    """The profiles in the files, and remarks about them.

    For every accelerator in `estimate_on`, members that were not measured there get an estimate, from their measurements in
    these files; `work` is a table of the members' operations and bytes per item, where the files lack them. Raises `InvalidInput`
    with every row that cannot be used unless `asked.skip_unusable`.
    """
    readings = [_read(kind, path, asked, i) for i, path in enumerate(paths)]
    unusable = [p for r in readings for p in r.unusable]
    notes = []
    if unusable and not asked.skip_unusable:
        raise InvalidInput(shown(unusable))
    if unusable:
        notes.append(f"{len(unusable)} problems caused rows to be skipped; the first: {unusable[0]}")
    merged = _merged(readings)
    profiles = profiles_of(merged, asked)
    if not profiles:
        files_given = ", ".join(str(p) for p in paths)
        raise InvalidInput(
            Problem(files_given, "has no usable measurement that matches the filters", remedy="relax the filters")
        )
    if estimate_on:
        precision = TYPES.get(asked.precision or "fp16", "int8")
        counted = merged.work | (read_work(work, precision) if work is not None else {})
        profiles += estimate_profiles(profiles, counted, estimate_on, precision)
    return Profiles(profiles=tuple(profiles)), tuple(notes + merged.notes)


def _read(kind: str, path: Path, asked: ProfileOptions, index: int) -> ProfileReading:
    size = asked.batch_sizes[index] if index < len(asked.batch_sizes) else None
    if kind == "perf-analyzer":  # each of these files has one batch size, and does not name it
        return perf_analyzer.read(path, asked, size)
    if kind == "mlperf-log":
        return mlperf_log.read(path, asked, size)
    return resolve(kind, READERS, "profile format")(path, asked)


def _merged(readings: Sequence[ProfileReading]) -> ProfileReading:
    """All files as one: a profile may need several files, as where each has one batch size."""
    first = readings[0]
    whole = ProfileReading(
        "; ".join(dict.fromkeys(r.source for r in readings)),
        min(r.date for r in readings),
        memory_note=first.memory_note,
    )
    for reading in readings:
        whole.timed += reading.timed
        whole.profiles += reading.profiles
        whole.memory_gib |= reading.memory_gib
        whole.work |= reading.work
        whole.notes += reading.notes
    return whole
