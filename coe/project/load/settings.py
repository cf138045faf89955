"""The forms of `promise.load` that describe a varying load."""

from __future__ import annotations

import re
from typing import Annotated, ClassVar, Literal, Self
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from pydantic import AfterValidator, BeforeValidator, ValidationError, model_validator

from coe.errors import did_you_mean
from coe.io.storage.parsing import flow_yaml
from coe.project.entries import as_tuple
from coe.project.load.units import parse_unit
from coe.project.quantities import per_second, seconds
from coe.types.base import ExtendedModel
from coe.types.loads import MAX_PEAK_TO_MEAN

LEDGER = "ledger"
"""The value of `file` that stands for the project's own ledger."""

_PATH = re.compile(r".*\.(csv|tsv|txt|jsonl?|gz|bz2|xz|zst|zip)|(\.|[^\d\s].*)/.*", re.IGNORECASE)
_FORMS = "a rate such as 150/s, 40/min or 2M/day, {mean: 50/s, peak: 150/s}, or a file such as traffic.csv"


def _check_unit(unit: str) -> str:
    if parse_unit(unit) is None:
        raise ValueError("must be per second, per minute, per hour, per day, count, counter or arrivals")
    return unit


def _check_timezone(name: str) -> str:
    try:
        ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ValueError("must be a time zone such as Europe/Berlin or UTC") from None
    return name


def _period_s(value: object) -> float:
    """Parse a duration. A plain number is in seconds, as in CloudWatch."""
    try:
        return seconds(f"{value} s" if isinstance(value, int | float) else value)
    except ValueError:
        raise ValueError("must be a duration such as 60 s or 5 min") from None


def _names(value: object) -> tuple[str, ...]:
    """Return series names as text. YAML reads a name such as 200 as a number."""
    names = as_tuple(value)
    return tuple(map(str, names)) if isinstance(names, list | tuple) else (str(names),)


class LoadSettings(ExtendedModel):
    """A load that varies: `{mean: 50/s, peak: 150/s}`, or a recording. Short form: the file name."""

    added: ClassVar[tuple[str, ...]] = ("period",)
    mean: Annotated[float, BeforeValidator(per_second)] | None = None
    """Mean load. With `file`, the recording is scaled to this mean."""
    peak: Annotated[float, BeforeValidator(per_second)] | None = None
    """Peak load, which the plan is sized for. With `file`, the recording is scaled to this peak."""
    file: str | None = None
    """A CSV export of Grafana or CloudWatch, the JSON of Prometheus or CloudWatch, or `ledger` for coe's ledger."""
    unit: Annotated[str, AfterValidator(_check_unit)] | None = None
    """What the values are, if the file does not say: `per second`, `per minute`, `per hour`, `per day`, `count`
    (requests in each bin), `counter` (a running total) or `arrivals` (one row per request).
    """
    series: Annotated[tuple[str, ...], BeforeValidator(_names)] = ()
    """The columns or series to add up, or `all`; required if the file has several."""
    period: Annotated[float, BeforeValidator(_period_s)] | None = None
    """The time that each rate or count covers, such as `1 min`. Defaults to the period that the file states, or else
    to the distance between its times.
    """
    gaps: Literal["interpolate", "zero"] | None = None
    """Whether missing bins are estimated, or had no requests. Defaults to `zero` for CloudWatch, which omits them."""
    zero_is_gap: bool = False
    """Treat bins with a value of 0 as missing."""
    timezone: Annotated[str, AfterValidator(_check_timezone)] | None = None
    """Time zone of timestamps without an offset; required if they repeat an hour when the clocks go back."""
    decimal: Literal[".", ","] | None = None
    """Decimal separator; required if numbers such as 1,234 are ambiguous."""

    def line_with(self, **keys: object) -> str:
        """Return the whole line for `coe.yaml` with more keys, in backticks. The short form cannot take a key."""
        current = self.model_dump(mode="json", exclude_defaults=True)
        rates = {key: f"{current[key]:.12g}/s" for key in ("mean", "peak") if key in current}
        return f"`load: {flow_yaml({'file': self.file} | current | rates | keys)}`"

    @model_validator(mode="after")
    def _is_one_form(self) -> Self:
        if self.file is not None:
            if self.mean is not None and self.peak is not None:
                raise ValueError("a file has its own shape, so it can be scaled to a mean or to a peak; remove one")
            return self

        if file_keys := sorted(self.model_fields_set - {"mean", "peak", "file"}):
            raise ValueError(f"{file_keys[0]} applies only to a file; add one, such as `file: traffic.csv`")
        if self.mean is None or self.peak is None:
            mean = self.mean or (self.peak or 150) / 3
            raise ValueError(f"needs both a mean and a peak, such as {{mean: {mean:g}/s, peak: {3 * mean:g}/s}}")
        if self.mean > self.peak:
            raise ValueError(f"the mean of {self.mean:g}/s must not exceed the peak of {self.peak:g}/s")
        if self.peak > MAX_PEAK_TO_MEAN * self.mean:
            raise ValueError(f"the peak must be at most {MAX_PEAK_TO_MEAN} times the mean; use a file for rarer bursts")
        return self


def parse_load(value: object) -> float | LoadSettings:
    """Return the value of `promise.load` as a constant load in queries/s, or as the settings of a varying one.

    Raises:
        ValueError: The value has none of the forms.
    """
    if isinstance(value, str) and (value == LEDGER or _PATH.fullmatch(value)):
        return LoadSettings(file=value)

    if not isinstance(value, dict):
        try:
            return per_second(value)
        except ValueError:
            raise ValueError(f"must be {_FORMS}") from None

    for key in value:
        if key not in LoadSettings.model_fields:
            hint = did_you_mean(str(key), LoadSettings.model_fields) or f"use: {', '.join(LoadSettings.model_fields)}"
            raise ValueError(f"has no key '{key}'; {hint}")

    try:
        return LoadSettings.model_validate(value)
    except ValidationError as error:
        detail = error.errors()[0]
        rule = detail["msg"].removeprefix("Value error, ")
        raise ValueError(f"{detail['loc'][0]}: {rule}" if detail["loc"] else rule) from None
