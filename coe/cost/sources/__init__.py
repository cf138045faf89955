"""Other people's price lists, read strictly into ours. One module per format; only this package reads such files.

Adding a format is one function ``read(path, asked) -> Reading`` and one line in `READERS`; a dotted path
``package.module:function`` works as a kind, too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from coe.cost.rentals import named_offers
from coe.cost.sources import gpuhunt, litellm, owned, plain, skypilot
from coe.cost.sources.options import PriceOptions, PriceReading
from coe.errors import InvalidInput, Problem
from coe.types import Offer, Prices
from coe.utils.plugins import resolve

Reader = Callable[[Path, PriceOptions], PriceReading]

READERS: dict[str, Reader] = {
    "skypilot": skypilot.read,
    "gpuhunt": gpuhunt.read,
    "litellm": litellm.read,
    "owned": owned.read,
    "yaml": plain.read,
}
"""Kind -> reader; `coe import prices KIND FILE`."""


SHOWN = 20
"""The most problems that are shown of one file."""


def import_prices(kind: str, paths: Sequence[Path], asked: PriceOptions) -> tuple[Prices, tuple[str, ...]]:
    """The price list in the files, and remarks about it.

    Raises `InvalidInput` for a file of another kind or currency; and with every row that cannot be used (a malformed cell, an
    unknown accelerator, a share of one, two prices for one thing) unless `asked.skip_unusable`.
    """
    read = resolve(kind, READERS, "price list")
    readings = [read(path, asked) for path in paths]
    problems = [p for r in readings for p in r.problems]
    if problems:
        raise InvalidInput(problems)
    unusable = [p for r in readings for p in r.unusable]
    notes = [n for r in readings for n in r.notes]
    others = sorted({name for r in readings for name in r.not_asked_for})
    if others:
        notes.append(f"unknown accelerators were also skipped: {', '.join(others[:20])}")
    offers: list[Offer] = [o for r in readings for o in r.offers]
    for source in dict.fromkeys(r.source for r in readings):
        named = named_offers([x for r in readings if r.source == source for x in r.rentals], source, asked.quota)
        offers += named.offers
        unusable += named.conflicts
        if named.merged:
            notes.append(f"{named.merged} duplicate rows were merged (zones with the same price)")
    if unusable and not asked.skip_unusable:
        raise InvalidInput(shown(unusable))
    if unusable:
        notes.append(f"{len(unusable)} problems caused rows to be skipped; the first: {unusable[0]}")
    apis = tuple(a for r in readings for a in r.apis)
    if not offers and not apis:
        raise InvalidInput(asked.nothing_left(paths))
    _refuse_repeats([o.node_type for o in offers], "offers named")
    _refuse_repeats([f"{a.model} of {a.provider}" for a in apis], "prices for the hosted model")
    return Prices(offers=tuple(offers), apis=apis), tuple(notes)


def _refuse_repeats(names: Sequence[str], what: str) -> None:
    twice = [name for name, n in Counter(names).items() if n > 1]
    if twice:
        rule = f"these files have two {what} '{twice[0]}'"
        raise InvalidInput(Problem("", rule, remedy="import them separately, or rename one"))


def shown(problems: Sequence[Problem]) -> list[Problem]:
    """The first problems, and the number of others: a long table can have thousands of the same kind."""
    if len(problems) <= SHOWN:
        return list(problems)
    rest = Problem("", f"and {len(problems) - SHOWN} more like these", remedy="skip such rows with --skip-unusable")
    return [*problems[:SHOWN], rest]
