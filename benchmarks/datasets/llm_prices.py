"""Prices of the recorded language models, from LiteLLM's list of September 2025."""

from __future__ import annotations

from collections.abc import Mapping

from benchmarks.datasets.dataset import Downloads, Repository
from benchmarks.datasets.formats import Row, read_json

PRICES = Repository(
    "AgentOps-AI/tokencost",
    "e7f7c1928084af55bb4955102327982401ed8649",
    "MIT",
    "AgentOps's copy of LiteLLM's price list",
)
PRICES_PATH = "tokencost/model_prices.json"
SIZE_CLASS = "together-ai-"
"""The prefix of the entries that price any open model of a size."""


def price_rows(downloads: Downloads, price_keys: Mapping[str, str | None]) -> list[Row]:
    """Return the rows of `models.csv`.

    Args:
        downloads: Must include the price list.
        price_keys: For each model, its entry in the list, or `None` if it has no price.
    """
    entries = read_json(downloads[PRICES][PRICES_PATH])
    rows: list[Row] = []
    for model, key in price_keys.items():
        row: dict[str, object] = {"model": model, "price_key": key}
        for column, field in (("in", "input_cost_per_token"), ("out", "output_cost_per_token")):
            usd = None if key is None else round(entries[key][field] * 1e6, 6)
            is_size_class = key is not None and key.startswith(SIZE_CLASS)
            row[f"price_{column}_usd_per_mtok"] = None if is_size_class else usd
            row[f"tier_price_{column}_usd_per_mtok"] = usd if is_size_class else None
        rows.append(row)
    return rows
