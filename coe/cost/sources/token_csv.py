"""Reads a CSV table of hosted models with prices per million tokens. The table has no date."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from coe.cost.rentals import checked
from coe.cost.sources.litellm import MODES
from coe.cost.sources.options import PriceOptions, PriceReading
from coe.cost.sources.table import rows
from coe.types import ApiPrice

COLUMNS = ("key", "provider", "mode", "usd_in_per_mtok", "usd_out_per_mtok")


def read(path: Path, options: PriceOptions) -> PriceReading:
    """Return the token prices in the table, except for models that are free or not billed by token."""
    reading = PriceReading(options.source_of("LLM API price table", path))
    day = options.date(path)
    num_free = 0
    num_other_modes = 0

    for line in rows(path, COLUMNS, reading.unusable, "a table of prices per million tokens"):
        model = line.text("key")
        provider = line.text("provider")
        if not options.keeps_row(provider, "", model):
            continue

        prompt_usd = line.optional("usd_in_per_mtok")
        completion_usd = line.optional("usd_out_per_mtok")
        if not model or not provider:
            line.complain("key", "and provider must not be empty")
        elif line.text("mode") not in MODES:
            num_other_modes += 1
        elif not prompt_usd and not completion_usd:
            num_free += 1
        else:
            build_price = partial(
                ApiPrice,
                model=model,
                provider=provider,
                usd_per_million_prompt_tokens=prompt_usd or 0.0,
                usd_per_million_completion_tokens=completion_usd or 0.0,
                source=reading.source,
                date=day,
            )
            if (price := checked(build_price, line.where, reading.unusable)) is not None:
                reading.apis.append(price)

    if num_free or num_other_modes:
        reading.notes.append(f"models skipped: {num_free} priced at zero, {num_other_modes} of another mode")
    return reading
