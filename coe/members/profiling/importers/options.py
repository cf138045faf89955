"""The options of an import of measurements, and the conversion of rows to profiles."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Literal

from coe.cost import accelerators
from coe.cost.accelerators import Accelerator, Precision
from coe.cost.gpu_time import Work
from coe.cost.rentals import checked, slug
from coe.cost.sources.table import PriceRow
from coe.errors import InvalidInput, Problem
from coe.types import BatchTiming, Profile
from coe.types.variants import Engine

Pick = Literal["median", "slowest", "fastest"]
TYPES = {"fp32": "float32", "amp": "float16", "fp16": "float16", "bf16": "bfloat16"}
"""A table's word for a precision -> that of profiles, where they differ."""


@dataclass(frozen=True)
class ProfileOptions:
    """Options of an import. Empty tuples and mappings keep everything."""

    day: str | None = None
    source: str | None = None
    accelerator: str | None = None
    """The accelerator that was measured, for files that do not name it."""
    rename: Mapping[str, str] = field(default_factory=dict)
    """The file's label of a device -> its name."""
    member: str | None = None
    """The model that was measured, for files that do not name it."""
    members: tuple[str, ...] = ()
    """Members to keep; ``resnet*`` keeps several."""
    accelerators: tuple[str, ...] = ()
    """Accelerators of ours to keep."""
    where: Mapping[str, str] = field(default_factory=dict)
    """Column -> the value that its rows must have."""
    batch_sizes: tuple[int, ...] = ()
    """The batch size of each file, or of a table that lacks it."""
    devices: int | None = None
    """The number of devices behind a figure of a whole system, where the file does not say."""
    precision: Precision | None = None
    p99_factor: float | None = None
    """p99 / p50, for files that have no p99."""
    memory_gib: float | None = None
    pick: Pick | None = None
    """The rule that chooses among several measurements of the same batch."""
    skip_unusable: bool = False

    def date(self, path: Path, printed: str | None = None) -> str:
        """The day in the file or in the options; `InvalidInput` where neither has one."""
        day = printed or self.day
        if day is None:
            rule = "does not state when it was measured"
            raise InvalidInput(Problem(str(path), rule, remedy="pass --date YYYY-MM-DD"))
        try:
            return date.fromisoformat(day).isoformat()
        except ValueError:
            raise InvalidInput(Problem("--date", "must be a date, YYYY-MM-DD", f"'{day}'")) from None

    def source_of(self, publisher: str, path: Path) -> str:
        """The source to name beside a figure: never a path on this machine."""
        return self.source or f"{publisher}, {path.name}"

    def keeps_member(self, member: str) -> bool:
        """True where the member is asked for."""
        return not self.members or any(fnmatchcase(member.lower(), m.lower()) for m in self.members)

    def keeps_line(self, line: PriceRow) -> bool:
        """True where the row has the values asked for; `InvalidInput` for a column that the file lacks."""
        for column in self.where:
            if column not in line.cells:
                remedy = f"its columns are: {', '.join(line.cells)}"
                raise InvalidInput(Problem(f"--where {column}", f"is not a column of {line.path.name}", remedy=remedy))
        return all(line.text(column) == value for column, value in self.where.items())

    def device(self, called: str | None, where: str) -> Accelerator | Problem | None:
        """The accelerator that a file calls by this name; None where it is not asked for, a problem where it is unknown."""
        name = self.rename.get(called or "", called) or self.accelerator
        if name is None:
            remedy = "pass --accelerator, e.g. --accelerator T4"
            raise InvalidInput(Problem(where, "does not state which device it was measured on", remedy=remedy))
        found = accelerators.find(name)
        if found is None:
            problem = accelerators.unknown(name, None, where)
            remedy = f"{problem.remedy} or pass --rename '{name}'=NAME" if called else problem.remedy
            return None if self.accelerators else Problem(problem.where, problem.rule, problem.found, remedy)
        return found if not self.accelerators or found.name in self.accelerators else None

    def device_of_all(self, path: Path) -> Accelerator | None:
        """The accelerator of a file that does not name it; None where it is not asked for. `InvalidInput` where it is unknown."""
        device = self.device(None, str(path))
        if isinstance(device, Problem):
            raise InvalidInput(device)
        return device


@dataclass(frozen=True)
class Timed:
    """One measured batch, in our terms."""

    where: str
    member: str
    accelerator: str
    batch_size: int
    p50_s: float
    p99_s: float | None = None
    at_least_s: float = 0.0
    """A higher quantile below p99 from the file; p99 is at least this."""
    runs: int = 0
    conditions: str = ""
    """A description that distinguishes it from other rows of the same batch."""
    precision: str | None = None
    engine: Engine | None = None


@dataclass
class ProfileReading:
    """Profiles and problems that a reader collects from one file."""

    source: str
    date: str
    timed: list[Timed] = field(default_factory=list)
    profiles: list[Profile] = field(default_factory=list)
    """Profiles that are complete already."""
    memory_gib: dict[str, float] = field(default_factory=dict)
    """Member -> its memory according to the file."""
    memory_note: str = ""
    work: dict[str, Work] = field(default_factory=dict)
    """Member -> its operations, where the file has them."""
    unusable: list[Problem] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def device(self, asked: ProfileOptions, called: str, where: str) -> Accelerator | None:
        """The accelerator of a row; None where it is not asked for, or unknown and the row therefore unusable."""
        device = asked.device(called, where)
        if isinstance(device, Problem):
            self.unusable.append(device)
            return None
        return device


def member_name(text: str) -> str:
    """A model's name as a member of ours: slashes stay, blanks and other characters become dashes."""
    return "/".join(filter(None, (slug(part) for part in text.split("/"))))[:100]


def profiles_of(reading: ProfileReading, asked: ProfileOptions) -> list[Profile]:
    """Profiles of everything timed, one per member and accelerator.

    Raises `InvalidInput` where several rows time the same batch and `asked.pick` is not set, where a p99 is missing and no factor
    is given, and where a member's memory is unknown. A table in which a larger batch is faster than a smaller one is reported in
    `reading.notes` and kept as it is.
    """
    groups: dict[tuple[str, str], dict[int, list[Timed]]] = defaultdict(lambda: defaultdict(list))
    for timed in reading.timed:
        groups[timed.member, timed.accelerator][timed.batch_size].append(timed)
    problems: list[Problem] = []
    profiles = list(reading.profiles)
    for (member, accelerator), batches in groups.items():
        chosen = [_chosen(rows, asked, problems) for _, rows in sorted(batches.items())]
        timings = [_timing(t, asked, problems) for t in chosen]
        memory = asked.memory_gib if asked.memory_gib is not None else reading.memory_gib.get(member)
        if memory is None:
            remedy = "pass --memory-gib, the memory of one replica"
            problems.append(
                Problem(f"{chosen[0].where}: {member}", "does not state how much memory the model needs", remedy=remedy)
            )
        precision, engine = chosen[0].precision or asked.precision, chosen[0].engine
        if len({(t.precision, t.engine) for t in chosen}) > 1:
            rule, remedy = "has timings for several precisions or engines", "choose with --where COLUMN=VALUE"
            problems.append(Problem(f"{chosen[0].where}: {member} on {accelerator}", rule, remedy=remedy))
        if len(problems) > 20:
            break
        if problems:
            continue
        assert memory is not None
        _note_slower(reading, member, accelerator, timings)
        build = partial(
            Profile,
            member=member,
            accelerator=accelerator,
            timings=tuple(timings),
            memory_gib=memory,
            origin="imported",
            source=_source(reading, asked, chosen),
            date=reading.date,
            precision=TYPES.get(precision or "", precision),
            engine=engine,
        )
        profile = checked(build, chosen[0].where, problems)
        if profile is not None:
            profiles.append(profile)
    if problems:
        raise InvalidInput(problems[:20])
    return profiles


def _chosen(rows: Sequence[Timed], asked: ProfileOptions, problems: list[Problem]) -> Timed:
    """The row that counts among those that time the same batch."""
    if len(rows) > 1 and asked.pick is None:
        conditions = "; ".join(dict.fromkeys(r.conditions for r in rows[:4] if r.conditions))
        rule = f"has {len(rows)} timings of {rows[0].member} on {rows[0].accelerator} at batch {rows[0].batch_size}"
        problems.append(
            Problem(rows[0].where, rule, conditions, "choose with --where COLUMN=VALUE, or pass --pick median")
        )
    ordered = sorted(rows, key=lambda r: r.p50_s)
    return ordered[{"fastest": 0, "slowest": -1}.get(asked.pick or "", (len(ordered) - 1) // 2)]


def _timing(timed: Timed, asked: ProfileOptions, problems: list[Problem]) -> BatchTiming:
    p99 = timed.p99_s
    if p99 is None:
        if asked.p99_factor is None:
            remedy = "pass --p99-factor, the ratio of p99 to the median, e.g. 1.2"
            problems.append(Problem(f"{timed.where}: {timed.member}", "has no p99", remedy=remedy))
        p99 = timed.p50_s * (asked.p99_factor or 1.0)
    p99 = max(p99, timed.at_least_s, timed.p50_s)
    return BatchTiming(batch_size=timed.batch_size, latency_p50_s=timed.p50_s, latency_p99_s=p99, runs=timed.runs)


def _note_slower(reading: ProfileReading, member: str, accelerator: str, timings: Sequence[BatchTiming]) -> None:
    for quantile in ("latency_p50_s", "latency_p99_s"):
        times = [getattr(t, quantile) for t in timings]
        drops = [i for i in range(1, len(times)) if times[i] < times[i - 1]]
        if drops:
            i = drops[0]
            reading.notes.append(
                f"{member} on {accelerator}: {quantile} falls from {times[i - 1]:.6g} at batch "
                f"{timings[i - 1].batch_size} to {times[i]:.6g} at batch {timings[i].batch_size}; the values are "
                "kept, and plans use the slower one for both"
            )


def _source(reading: ProfileReading, asked: ProfileOptions, chosen: Sequence[Timed]) -> str:
    notes = [reading.source]
    if any(t.p99_s is None for t in chosen):
        notes.append(f"p99 taken as {asked.p99_factor:g} x p50")
    if asked.memory_gib is None and reading.memory_note:
        notes.append(reading.memory_note)
    if asked.pick is not None:
        notes.append(f"{asked.pick} where measured several times")
    return "; ".join(notes)
