"""A project's charges in a cloud's export of its invoice. `rows` reads the files, and `formats` knows each cloud's columns."""

from __future__ import annotations

import filecmp
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from coe.cost.sources.exports.formats import COMMITTED, GOOGLE, Format, format_of, google_credits
from coe.cost.sources.exports.rows import Row, plain, rows_in
from coe.errors import InvalidInput, Problem
from coe.types.billing import DAY_S, Charge, Statement

ENDINGS = (".csv", ".gz", ".zip", ".parquet", ".json", ".jsonl", ".ndjson")
_TAG_PREFIXES = ("", "user", "aws", "resourcetagsuser", "resourcetagsaws")
"""AWS writes `user:team`, `user_team` or `resourceTags/user:team` for the tag `team`."""
_IDENTITY = ("lineItem/ResourceId", "ResourceId", "resource.global_name")


def read_export(
    paths: Sequence[Path], tags: Collection[tuple[str, str]], usd_per_currency: Mapping[str, float]
) -> Statement:
    """The rows that have one of these tags, in dollars; those that differ only in their amounts are added up.

    paths: files, or folders with files at any depth. Raises `InvalidInput` for a file that is no export, a currency without a
    rate, rows that are there twice, and where no row has a tag.
    """
    wanted = {(prefix + plain(key), value.lower()) for key, value in tags for prefix in _TAG_PREFIXES}
    wanted |= {("resourcetags" + key, value) for key, value in wanted}
    sums: dict[Charge, list[float]] = defaultdict(lambda: [0.0] * 4)
    commitments, seen, count = _Commitments(), dict[int, Path](), 0
    for path in _files(paths):
        for row in rows_in(path, lambda names: format_of(names) is not None):
            form, count = _format(row), count + 1
            covered_usd = commitments.add(row, usd_per_currency) if form is GOOGLE else 0.0
            if not _is_tagged(row, form, wanted):
                continue
            charge, rate = form.charge(row), _rate(row, form, usd_per_currency)
            _refuse_repeat(row, charge, path, seen)
            if form is GOOGLE and _is_commitment(row):  # its cost goes to the usage that it covers
                charge = replace(charge, usd=0.0, billed_usd=charge.usd, list_usd=0.0)
            own = sums[replace(charge, usd=0.0, billed_usd=None, list_usd=None, source="export")]
            for number, usd in enumerate((*(rate * amount for amount in charge.costs), covered_usd)):
                own[number] += usd
    if not sums:
        rule = f"has no row with the tag {' or '.join(f'{key}={value}' for key, value in tags)}"
        remedy = "activate the tag for cost allocation, or set another one: service: {billing: {export_tags: {team: search}}}"
        raise InvalidInput(Problem(", ".join(map(str, paths)), rule, f"{count:,} other rows", remedy))
    charges = [
        replace(charge, usd=usd + commitments.fee_usd(charge, covered), billed_usd=billed, list_usd=listed)
        for charge, (usd, billed, listed, covered) in sums.items()
    ]
    return Statement(tuple(charge for charge in charges if any(charge.costs)), tuple(sorted(commitments.notes)))


class _Commitments:
    """Google bills a commitment in rows without labels, and credits the usage that it covers in full.

    So that such usage does not seem free, each day's fees are shared by that day's credits.
    """

    def __init__(self) -> None:
        self._fees: dict[tuple[str, float], float] = defaultdict(float)
        self._covered: dict[tuple[str, float], float] = defaultdict(float)
        self.notes: set[str] = set()

    def add(self, row: Row, usd_per_currency: Mapping[str, float]) -> float:
        """Count a row of any project; returns its dollars that a commitment covers."""
        covered, fee = -google_credits(row, COMMITTED), GOOGLE.charge(row).usd if _is_commitment(row) else 0.0
        if not covered and not fee:
            return 0.0
        day = row.text("billing_account_id"), row.time_s("usage_start_time") // DAY_S
        rate = _rate(row, GOOGLE, usd_per_currency)
        self._fees[day] += rate * fee
        self._covered[day] += rate * covered
        return rate * covered

    def fee_usd(self, charge: Charge, covered_usd: float) -> float:
        """A charge's share of the fees."""
        day = charge.account, charge.start_s // DAY_S
        if not covered_usd or not self._covered[day]:
            return 0.0
        self.notes.add(
            "Google Cloud commitment fees are allocated to the projects in the export in proportion to their daily credits."
            if self._fees[day]
            else "The export has no commitment fees, so the instances that commitments cover appear free: export all rows."
        )
        return self._fees[day] * covered_usd / self._covered[day]


def _is_commitment(row: Row) -> bool:
    return row.text("sku.description").startswith("Commitment")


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
    if (per_usd := row.number("currency_conversion_rate", otherwise=0.0)) > 0:
        return 1 / per_usd
    remedy = f"give the value of one {currency} in US dollars: service: {{billing: {{usd_per_currency: {{{currency}: 1.08}}}}}}"
    raise InvalidInput(Problem(f"{row.where}: {form.currency}", "needs an exchange rate", currency, remedy))


def _refuse_repeat(row: Row, charge: Charge, path: Path, seen: dict[int, Path]) -> None:
    """Raise `InvalidInput` for a machine's hour that another file has, too: clouds deliver a month anew several times a day.

    Rows that name no resource may be alike in the parts of one delivery, which share a folder.
    """
    if charge.kind == "machines" and charge.usd:
        resource = row.text(*_IDENTITY)
        first = seen.setdefault(hash((charge, resource)), path)
        if first != path and (resource or first.parent != path.parent or filecmp.cmp(first, path)):
            remedy = "give only the latest version of each month"
            raise InvalidInput(
                Problem(row.where, f"duplicates a row of {first}, and would be counted twice", remedy=remedy)
            )
