"""Reads a project's charges from a cloud's billing export.

`rows` reads the files, `formats` knows each cloud's columns, and `duplicates` counts each charge once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from coe.cost.charges import billed_usd, part_within
from coe.cost.instance_types import has_gpus
from coe.cost.sources.exports.duplicates import ExportRow, without_duplicates
from coe.cost.sources.exports.formats import (
    COMMITTED,
    GOOGLE,
    Format,
    format_of,
    google_credits,
    invoice_month_of,
    resource_of,
)
from coe.cost.sources.exports.rows import Row, rows_in
from coe.cost.sources.spreadsheets import plain
from coe.errors import InvalidInput, Problem
from coe.types.billing import DAY_S, BillingPeriod, Charge, Export

ENDINGS = (".csv", ".gz", ".zip", ".parquet", ".json", ".jsonl", ".ndjson")
GOOGLE_TIME_ZONE = "America/Los_Angeles"
"""The zone in which Google Cloud's invoice months begin. AWS and Azure use UTC."""
_TAG_PREFIXES = ("", "user", "aws", "resourcetagsuser", "resourcetagsaws")
"""AWS writes `user:team`, `user_team` or `resourceTags/user:team` for the tag `team`."""


def read_export(
    paths: Sequence[Path],
    tags: Collection[tuple[str, str]],
    usd_per_currency: Mapping[str, float],
    month: str | None = None,
) -> Export:
    """Return a project's rows in a billing export, in dollars.

    Args:
        paths: Files, or folders with files at any depth.
        tags: The keys and values of which a row must have one.
        usd_per_currency: Exchange rates.
        month: The invoice month, such as ``2026-12``; None for all rows.

    Raises:
        InvalidInput: A file is not an export, a currency has no rate, or no row has one of the tags.
    """
    reader = _Reader(tags, usd_per_currency, month)
    for path in _files(paths):
        reader.read(path)

    if not reader.providers:
        rule = f"has no row with the tag {' or '.join(f'{key}={value}' for key, value in tags)}"
        remedy = (
            "activate the tag for cost allocation, or set another one: "
            "service: {billing: {export_tags: {team: search}}}"
        )
        raise InvalidInput(Problem(", ".join(map(str, paths)), rule, f"{reader.row_count:,} other rows", remedy))

    rows_by_file = reader.rows_by_file()
    period = _invoice_period(month, reader.providers, [row for rows in rows_by_file.values() for row in rows])
    relevant = {path: [row for row in rows if _concerns(row, period)] for path, rows in rows_by_file.items()}
    rows, duplicate_notes = without_duplicates(relevant)

    charges = filter(None, (part_within(charge, period) for charge in _with_instance_types(rows)))
    notes = (*sorted(reader.commitments.notes), *duplicate_notes, *_invoice_notes(rows, period))
    return Export(tuple(charges), period, notes)


class _Reader:
    """Collects the tagged rows of a month, in any time zone, and those on its invoice."""

    def __init__(
        self, tags: Collection[tuple[str, str]], usd_per_currency: Mapping[str, float], month: str | None
    ) -> None:
        self._wanted = {(prefix + plain(key), value.lower()) for key, value in tags for prefix in _TAG_PREFIXES}
        self._wanted |= {("resourcetags" + key, value) for key, value in self._wanted}
        self._usd_per_currency = usd_per_currency
        self._month = month
        self._start_s, self._end_s = BillingPeriod(month).bounds
        self._rows: dict[Path, list[tuple[ExportRow, float]]] = defaultdict(list)

        self.commitments = _Commitments()
        self.providers: set[str] = set()
        self.row_count = 0

    def read(self, path: Path) -> None:
        for row in rows_in(path, lambda names: format_of(names) is not None):
            self.row_count += 1
            form = _format(row)
            covered_usd = self.commitments.add(row, form, self._usd_per_currency)
            if not _is_tagged(row, form, self._wanted):
                continue

            charge = self._charge(row, form)
            self.providers.add(charge.provider)

            invoice_month = invoice_month_of(row)
            is_near = charge.start_s < self._end_s + DAY_S and charge.end_s > self._start_s - DAY_S
            if (is_near or invoice_month == self._month) and (any(charge.costs) or covered_usd):
                tagged = ExportRow(charge, form.mark, resource_of(row), invoice_month, hash(repr(row.cells)))
                self._rows[path].append((tagged, covered_usd))

    def rows_by_file(self) -> dict[Path, list[ExportRow]]:
        """Return the rows, with their shares of the commitment fees."""
        return {
            path: [row._replace(charge=self.commitments.with_fee(row.charge, covered_usd)) for row, covered_usd in rows]
            for path, rows in self._rows.items()
        }

    def _charge(self, row: Row, form: Format) -> Charge:
        charge = form.charge(row)
        rate = _rate(row, form, self._usd_per_currency)
        usd, billed, listed = (rate * amount for amount in charge.costs)

        if _is_google(row, form) and _is_commitment(row):  # its cost goes to the usage that it covers
            usd = listed = 0.0
        return replace(charge, usd=usd, billed_usd=billed, list_usd=listed, source="export")


class _Commitments:
    """Google bills a commitment in rows without labels, and credits the usage that it covers in full.

    So that such usage does not seem free, each day's fees are shared by that day's credits.
    """

    def __init__(self) -> None:
        self._fees: dict[tuple[str, float], float] = defaultdict(float)
        self._covered: dict[tuple[str, float], float] = defaultdict(float)
        self.notes: set[str] = set()

    def add(self, row: Row, form: Format, usd_per_currency: Mapping[str, float]) -> float:
        """Count a row of any project, and return its dollars that a commitment covers."""
        if not _is_google(row, form):
            return 0.0

        covered = -google_credits(row, COMMITTED)
        if not covered and not _is_commitment(row):
            return 0.0

        charge = form.charge(row)
        rate = _rate(row, form, usd_per_currency)
        day = charge.account, charge.start_s // DAY_S
        self._covered[day] += rate * covered
        if _is_commitment(row):
            self._fees[day] += rate * charge.usd
        return rate * covered

    def with_fee(self, charge: Charge, covered_usd: float) -> Charge:
        """Add its share of the fees to a charge."""
        day = charge.account, charge.start_s // DAY_S
        if not covered_usd or not self._covered[day]:
            return charge

        self.notes.add(
            "Google Cloud commitment fees are allocated to the projects in the export in proportion to their daily "
            "credits."
            if self._fees[day]
            else "The export has no commitment fees, so the instances that commitments cover appear free: export all "
            "rows."
        )
        return replace(charge, usd=charge.usd + self._fees[day] * covered_usd / self._covered[day])


def _is_google(row: Row, form: Format) -> bool:
    return form is GOOGLE or plain("x_Credits") in row.columns or plain("x_Labels") in row.columns


def _is_commitment(row: Row) -> bool:
    return row.text("sku.description", "ChargeDescription").startswith("Commitment")


def _with_instance_types(rows: Sequence[ExportRow]) -> Iterator[Charge]:
    """Yield the charges. Google's rows for GPUs may lack the instance type, which other rows of that hour show."""
    types_by_resource = {row.resource: row.charge.machine for row in rows if row.resource and row.charge.machine}
    gpu_types: dict[float, set[str]] = defaultdict(set)
    for row in rows:
        if has_gpus(row.charge.provider, row.charge.machine):
            gpu_types[row.charge.start_s].add(row.charge.machine)

    for row in rows:
        charge = row.charge
        if charge.kind == "machines" and charge.provider == "gcp" and not charge.machine:
            candidates = gpu_types[charge.start_s] if "GPU" in charge.description else set()
            only_candidate = next(iter(candidates)) if len(candidates) == 1 else ""
            charge = replace(charge, machine=types_by_resource.get(row.resource, only_candidate))
        yield charge


# --- The invoice's month ---


def _invoice_period(month: str | None, providers: set[str], rows: Sequence[ExportRow]) -> BillingPeriod:
    """Return the month in the time zone of the cloud's invoice, unless the rows were selected by the month in UTC."""
    in_utc = BillingPeriod(month)
    if providers != {"gcp"}:
        return in_utc

    start_s, end_s = in_utc.bounds
    starts_in_utc = min((row.charge.start_s for row in rows), default=None) == start_s
    if starts_in_utc and all(row.charge.end_s <= end_s and row.invoice_month in ("", month) for row in rows):
        return in_utc
    return BillingPeriod(month, GOOGLE_TIME_ZONE)


def _concerns(row: ExportRow, period: BillingPeriod) -> bool:
    return row.invoice_month == period.month or part_within(row.charge, period) is not None


def _invoice_notes(rows: Sequence[ExportRow], period: BillingPeriod) -> Iterator[str]:
    """Yield the differences between the month's usage, which a statement lists, and the month's invoice."""
    if period.time_zone != "UTC":
        yield f"Days and months begin at midnight in {period.time_zone}, as on Google Cloud's invoice."
    if period.month is None:
        return

    on_invoice = [row.charge for row in rows if row.invoice_month == period.month]
    if elsewhere := [charge for charge in on_invoice if part_within(charge, period) is None]:
        yield (
            f"The invoice of {period.month} also has ${billed_usd(elsewhere):,.2f} for usage in other months, which "
            "belongs to their statements."
        )

    if deferred := [row.charge for row in rows if row.invoice_month not in ("", period.month)]:
        yield f"${billed_usd(deferred):,.2f} of this month's usage is on the invoice of another month."


# --- Files and rows ---


def _files(paths: Sequence[Path]) -> Iterator[Path]:
    found = []
    for path in paths:
        below = (p for p in sorted(path.rglob("[!.]*")) if p.suffix.lower() in ENDINGS and p.is_file())
        own = [path] if path.is_file() else [p for p in below if "manifest" not in p.name.lower()]
        own = [p for p in own if "cost_and_usage_data_status" not in p.name]  # AWS's marker for Athena
        if not own:
            rule = f"contains no billing export ({', '.join(ENDINGS)})" if path.exists() else "does not exist"
            raise InvalidInput(Problem(str(path), rule, remedy="give the downloaded files, or their folder"))
        found += own
    return iter({path.resolve(): path for path in found}.values())


def _format(row: Row) -> Format:
    if (form := format_of(row.columns)) is None:
        rule = "must be an AWS Cost and Usage Report, a Google Cloud usage cost export from BigQuery, or a FOCUS export"
        remedy = "tables downloaded from the cloud consoles have no hourly data or tags"
        raise InvalidInput(Problem(row.where, rule, f"the columns {', '.join(list(row.columns)[:5])[:200]}", remedy))
    if plain("x_SavedCost") in row.columns:
        raise InvalidInput(
            Problem(row.where, "was written by `coe report --focus`", remedy="keep it separate from the export")
        )
    return form


def _is_tagged(row: Row, form: Format, wanted: Collection[tuple[str, str]]) -> bool:
    """True where a mapping of tags has a wanted one, or a column of its own, as in AWS's legacy report."""
    return any((plain(key), value.lower()) in wanted for name in form.tags for key, value in row.pairs(name)) or any(
        row.text(key).lower() == value for key, value in wanted if key in row.columns
    )


def _rate(row: Row, form: Format, usd_per_currency: Mapping[str, float]) -> float:
    """Dollars per unit of a row's currency."""
    currency = row.text(form.currency).upper()
    if not currency:
        raise row.refusal(form.currency, "must name the currency", None)
    if currency == "USD" or currency in usd_per_currency:
        return usd_per_currency.get(currency, 1.0)
    if (per_usd := row.number("currency_conversion_rate", "x_CurrencyConversionRate", otherwise=0.0)) > 0:
        return 1 / per_usd

    key = f"service: {{billing: {{usd_per_currency: {{{currency}: 1.08}}}}}}"
    remedy = f"give the value of one {currency} in US dollars: {key}"
    raise InvalidInput(Problem(f"{row.where}: {form.currency}", "needs an exchange rate", currency, remedy))
