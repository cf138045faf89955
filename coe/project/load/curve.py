"""Turns `promise.load` into a `LoadCurve`. Recorded series are resampled to equal bins, and gaps are filled."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import numpy as np

from coe.cost.formatting import duration
from coe.errors import InvalidInput, Problem
from coe.project.folder import ProjectFolder
from coe.project.load.exports import Series, read_series
from coe.project.load.intervals import MAX_BINS, MIN_BIN_S, intervals_of
from coe.project.load.ledger import is_ledger_path, planned_series, read_ledger_series
from coe.project.load.settings import LEDGER, LoadSettings
from coe.project.load.summing import Part, add_up, covered_seconds
from coe.project.load.units import ARRIVALS, COUNT, COUNTER, Unit, fits_values, is_rising, parse_unit, unit_in_name
from coe.types import BoolArray, FloatArray
from coe.types.loads import DAY_S, LoadCurve, rate_text

MAX_RELIABLE_BIN_S = 3600.0
MAX_INTERPOLATED_S = 2 * 3600.0
"""A longer gap gets the load of the same time on other days."""
MAX_RATE_PER_S = 1e9
SPIKE_RATIO = 3
MAX_SPIKE_BINS = 3
"""A peak is implausible if no more bins than this are within `SPIKE_RATIO` of it."""


def project_load(project: ProjectFolder) -> LoadCurve:
    """Return the load of a project that has a `promise`.

    Raises:
        InvalidInput: The load's file cannot be read, or is ambiguous.
    """
    promise = project.file.promise
    assert promise is not None

    settings = promise.varying_load
    if settings is None:
        assert promise.load is not None
        return LoadCurve.constant(promise.load)

    if settings.file is None:
        assert settings.mean is not None
        assert settings.peak is not None
        return LoadCurve.daily(settings.mean, settings.peak)

    if settings.file != LEDGER:
        return read_load(project.folder / settings.file, settings)

    path = project.cache.path(LEDGER)
    return _curve_of(path, [planned_series(project.cache).series], settings, is_ledger=True)


def read_load(path: Path, settings: LoadSettings) -> LoadCurve:
    """Read a recorded load. The curve's `origin` says how the file was read.

    Raises:
        InvalidInput: The file cannot be read, or is ambiguous.
    """
    is_ledger = settings.file == LEDGER or is_ledger_path(path)
    recorded = [read_ledger_series(path)] if is_ledger else read_series(path, settings)
    return _curve_of(path, recorded, settings, is_ledger=is_ledger)


def _curve_of(path: Path, recorded: list[Series], settings: LoadSettings, *, is_ledger: bool) -> LoadCurve:
    recorded = [_in_order(path, series, settings) for series in recorded]
    recorded = [series for series in recorded if not np.isnan(series.values).all()]
    parts, units = _convert(path, recorded, settings)

    edges_s = _grid(path, parts)
    start_s = float(edges_s[0])
    bin_s = round(edges_s[1] - edges_s[0])
    requests, how_added, overlap_warnings = add_up(path, parts, edges_s, settings)

    gaps = settings.gaps or ("zero" if recorded[0].omits_zeros else "interpolate")
    rate_per_s = _rates(requests, parts, edges_s, are_gaps_idle=gaps == "zero")
    if settings.zero_is_gap:
        rate_per_s[rate_per_s == 0] = np.nan
    _check_rates(path, rate_per_s)

    is_gap = np.isnan(rate_per_s)
    if is_gap.mean() > 0.5 and settings.gaps is None and gaps != "zero":
        found = f"values for {1 - is_gap.mean():.1%} of {duration(bin_s * len(is_gap))}"
        remedy = (
            f"check the first and last times, or write {settings.line_with(gaps='zero')} or "
            f"{settings.line_with(gaps='interpolate')}"
        )
        raise InvalidInput(Problem(str(path), "must have values for at least half of its time", found, remedy))

    facts = [
        _describe_span(start_s, bin_s, len(rate_per_s)),
        "read from hourly sums" if is_ledger else f"read as {' and '.join(dict.fromkeys(map(str, units)))}",
    ]
    if how_added:
        facts.append(how_added)
    if estimated := sum(part.intervals.estimated for part in parts):
        facts.append(f"{estimated:,} interpolated at partial resets or missed scrapes")
    if is_gap.any():
        facts.append(f"{is_gap.sum():,} missing {'set to 0' if gaps == 'zero' else 'interpolated'}")
    elif dropouts := _count_dropouts(rate_per_s):
        facts.append(f"{dropouts:,} sudden drops to 0, which `zero_is_gap: true` would interpolate")

    if bin_s * len(rate_per_s) < DAY_S:
        facts.append("too short to show a daily cycle")
    elif bin_s > MAX_RELIABLE_BIN_S:
        facts.append("bins this long hide the true peak")

    filled = np.nan_to_num(rate_per_s) if gaps == "zero" else _interpolate(rate_per_s, is_gap, bin_s)
    name = settings.file or path.name
    doubts = [*overlap_warnings, *_spike_warnings(filled, edges_s), *_period_warnings(parts, filled, bin_s, settings)]
    warnings = tuple(f"{name}: {doubt}" for doubt in doubts)

    curve = LoadCurve(filled, bin_s, origin=f"{name}: {', '.join(facts)}", warnings=warnings)
    if settings.mean is None:
        return curve.with_peak(settings.peak or curve.peak_per_s)

    factor = settings.mean / curve.mean_per_s
    return replace(curve, rate_per_s=factor * filled, origin=f"{curve.origin}; scaled by {factor:.4g}")


# --- One series ---


def _in_order(path: Path, series: Series, settings: LoadSettings) -> Series:
    """Sort a series by time, and drop rows that repeat an earlier one, as overlapping exports do."""
    order = np.argsort(series.times_s, kind="stable")
    times_s = series.times_s[order]
    values = series.values[order]
    if series.unit == ARRIVALS:
        return replace(series, times_s=times_s, values=values)

    is_repeat = np.diff(times_s, prepend=-math.inf) == 0
    is_conflict = is_repeat & ~np.isclose(values, np.roll(values, 1), equal_nan=True)
    if is_conflict.any():
        remedy = (
            f"if the clocks went back, name the zone, as in {settings.line_with(timezone='Europe/Berlin')}; if each "
            f"row is one request, write {settings.line_with(unit='arrivals')}"
        )
        rule = f"has different values for the time {_format_time(float(times_s[is_conflict][0]))}"
        raise InvalidInput(Problem(f"{path}: {series.name}", rule, remedy=remedy))
    return replace(series, times_s=times_s[~is_repeat], values=values[~is_repeat])


def _unit_of(path: Path, series: Series, settings: LoadSettings) -> Unit:
    """Return a series' unit: the one in the settings, in its cells, or in its name, if the values fit that."""
    where = f"{path}: {series.name}"
    values = series.values[~np.isnan(series.values)]
    given = None if settings.unit is None else parse_unit(settings.unit)

    if given is not None and series.unit not in (None, given) and (series.unit != COUNT or given == ARRIVALS):
        raise InvalidInput(Problem(where, f"holds {series.unit}", f"unit: {settings.unit}", "remove `unit`"))
    if given == ARRIVALS and series.unit is None:
        raise InvalidInput(Problem(where, "holds values over time, not arrivals", remedy="correct `unit`"))
    if given == COUNTER and not is_rising(values):
        remedy = "correct `unit`; if it is a sum of counters, export them without `sum`"
        raise InvalidInput(Problem(where, "falls too often to be a counter", remedy=remedy))
    if given is None and series.unit == ARRIVALS and _is_grid(series.times_s):
        remedy = (
            f"add the column with the load; if each row is one request, write {settings.line_with(unit='arrivals')}"
        )
        raise InvalidInput(Problem(where, "has evenly spaced times, but no values", remedy=remedy))
    if unit := given or series.unit:
        return unit

    suggested = unit_in_name(series.name)
    if suggested is not None and fits_values(suggested, values) and not (suggested == COUNT and series.is_legend):
        return suggested

    remedy = (
        f"write {settings.line_with(unit='per second')}, or with `per minute`, `count` (requests in each "
        "bin), `counter` (a running total) or `arrivals` (one row per request)"
    )
    raise InvalidInput(Problem(where, "does not say whether its values are rates or counts", remedy=remedy))


def _is_grid(times_s: FloatArray) -> bool:
    """Return whether sorted times look like the starts of bins, which are a fixed number of seconds apart."""
    distance_s = np.diff(times_s)
    return bool(distance_s[0] >= 1 and (distance_s == distance_s[0]).all())


def _with_period(path: Path, series: Series, settings: LoadSettings) -> Series:
    """Apply the key `period`, and check that the series' bins do not overlap."""
    period_s = settings.period or series.period_s
    distance_s = np.diff(series.times_s[~np.isnan(series.values)])

    # A day has 23 hours when the clocks go forward.
    if period_s and (distance_s < 0.9 * period_s).any():
        closest = f"{distance_s.min():g} s"
        rule = f"must have times at least one period of {period_s:g} s apart"
        remedy = f"write {settings.line_with(period=closest)}"
        raise InvalidInput(Problem(f"{path}: {series.title}", rule, closest, remedy))
    return replace(series, period_s=period_s)


# --- All series ---


def _convert(path: Path, recorded: list[Series], settings: LoadSettings) -> tuple[list[Part], list[Unit]]:
    """Return the series that cover some time, with their intervals, and the unit of each."""
    export_start_s = min((float(series.times_s[0]) for series in recorded), default=0.0)

    parts = []
    units = []
    for series in recorded:
        has_period = bool(settings.period or series.period_s)
        if len(series.values) < 2 and (len(recorded) == 1 or not has_period):
            continue

        unit = _unit_of(path, series, settings)
        if settings.period and unit in (COUNTER, ARRIVALS):
            raise InvalidInput(Problem(str(path), f"holds {unit}, so it has no period", remedy="remove `period`"))

        intervals = intervals_of(_with_period(path, series, settings), unit, export_start_s)
        if len(intervals.start_s):
            parts.append(Part(series, intervals))
            units.append(unit)

    if not parts:
        raise InvalidInput(Problem(str(path), "must have values at two or more times"))
    return parts, units


def _grid(path: Path, parts: list[Part]) -> FloatArray:
    """Return the edges of equal bins that span all series."""
    starts_s = np.concatenate([part.intervals.start_s for part in parts])
    ends_s = np.concatenate([part.intervals.end_s for part in parts])
    start_s = float(starts_s.min())
    end_s = float(ends_s.max())

    # Scrapes are a few milliseconds off their interval, which rounding removes.
    bin_s = max(MIN_BIN_S, round(float(np.quantile(ends_s - starts_s, 0.25, method="lower"))))
    bins = max(1, round((end_s - start_s) / bin_s))
    if bins > MAX_BINS or start_s + bin_s == start_s:
        found = f"{_format_time(start_s)} to {_format_time(end_s)}"
        raise InvalidInput(Problem(str(path), f"must span at most {MAX_BINS:,} bins", found, "check these two times"))
    return start_s + bin_s * np.arange(bins + 1, dtype=np.float64)


def _rates(requests: FloatArray, parts: list[Part], edges_s: FloatArray, *, are_gaps_idle: bool) -> FloatArray:
    """Return the load of each bin, or NaN if no series covers it.

    Requests are divided by the time that any series covers. A pod that ends in the middle of a bin and the one that
    replaces it therefore count as one.
    """
    end_s = max(part.intervals.end_s[-1] for part in parts)
    width_s = np.diff(np.minimum(edges_s, end_s))
    covered_s = covered_seconds(parts, edges_s)

    has_value = covered_s > (0.001 if are_gaps_idle else 0.05) * width_s
    duration_s = np.where(has_value, width_s if are_gaps_idle else covered_s, np.nan)
    rate_per_s: FloatArray = np.maximum(0.0, requests) / duration_s
    return rate_per_s


def _check_rates(path: Path, rate_per_s: FloatArray) -> None:
    peak_per_s = float(np.nan_to_num(rate_per_s).max())
    if peak_per_s == 0:
        raise InvalidInput(
            Problem(str(path), "has no requests", remedy="export a time range in which there was traffic")
        )
    if peak_per_s > MAX_RATE_PER_S:
        rule = "has a load that no service can have"
        raise InvalidInput(Problem(str(path), rule, f"{peak_per_s:.3g}/s", "check its values and `unit`"))


def _interpolate(rate_per_s: FloatArray, is_gap: BoolArray, bin_s: float) -> FloatArray:
    """Fill short gaps with straight lines, and long ones with the mean load of their hour on other days."""
    bins = np.arange(len(rate_per_s))
    filled: FloatArray = np.interp(bins, bins[~is_gap], rate_per_s[~is_gap])

    # All bins of a gap have the same number of recorded bins before them.
    gap_number = np.cumsum(~is_gap)
    gap_s = bin_s * np.bincount(gap_number, weights=is_gap)[gap_number]

    hour = (bins * bin_s % DAY_S // 3600).astype(np.int64)
    recorded_bins = np.bincount(hour[~is_gap], minlength=24)
    hourly_sum = np.bincount(hour[~is_gap], weights=rate_per_s[~is_gap], minlength=24)

    is_long = is_gap & (gap_s > MAX_INTERPOLATED_S) & (recorded_bins[hour] > 0)
    filled[is_long] = hourly_sum[hour[is_long]] / recorded_bins[hour[is_long]]
    return filled


def _count_dropouts(rate_per_s: FloatArray) -> int:
    """Count the falls from a high load straight to 0, which are more likely gaps in the recording than pauses."""
    return int(((rate_per_s[1:] == 0) & (rate_per_s[:-1] > max(1.0, 0.25 * rate_per_s.mean()))).sum())


def _spike_warnings(rate_per_s: FloatArray, edges_s: FloatArray) -> Iterator[str]:
    """Yield a warning if the peak is far above the rest of the recording."""
    peak_per_s = float(rate_per_s.max())
    is_high = rate_per_s > peak_per_s / SPIKE_RATIO
    high_bins = int(is_high.sum())
    if high_bins > MAX_SPIKE_BINS or is_high.mean() > 0.1:
        return

    bins = "one bin" if high_bins == 1 else f"{high_bins} bins"
    peak_time = _format_time(float(edges_s[rate_per_s.argmax()]))
    yield (
        f"the peak of {rate_text(peak_per_s)} at {peak_time} rests on {bins}; no other exceeds "
        f"{rate_text(float(rate_per_s[~is_high].max()))}. The plan is sized for it. If that was not real traffic, "
        "correct the file or export another time range."
    )


def _period_warnings(parts: list[Part], rate_per_s: FloatArray, bin_s: float, settings: LoadSettings) -> Iterator[str]:
    """Yield a warning if the counts of long bins could also be regular bursts, with the empty minutes left out."""
    is_inferred = any(part.series.omits_zeros and not part.series.period_s for part in parts)
    if not is_inferred or settings.period or bin_s <= MIN_BIN_S:
        return

    yield (
        f"the period is not stated, and CloudWatch omits empty ones. The peak of {rate_text(float(rate_per_s.max()))} "
        f"assumes a period of {bin_s:g} s; with 60 s, it may be {bin_s / MIN_BIN_S:g} times as high. State the "
        f"export's period, as in {settings.line_with(period=f'{bin_s:g} s')}."
    )


def _describe_span(start_s: float, bin_s: float, bins: int) -> str:
    since = f" from {_format_time(start_s)}" if start_s >= 1e8 else ""
    return f"{duration(bins * bin_s)}{since}, {bins:,} bins of {duration(bin_s)}"


def _format_time(time_s: float) -> str:
    if not 1e8 <= time_s < 1e11:
        return f"{time_s:g} s"
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M}"
