"""LiteLLM's ``model_prices_and_context_window.json`` (github.com/BerriAI/litellm): prices of hosted models.

A mapping of model to ``litellm_provider``, ``mode`` and prices in dollars per token: ``input_cost_per_token``,
``output_cost_per_token``, those of `SPECIAL` for cached and reasoning tokens, and per call ``input_cost_per_request`` or
``input_cost_per_query``. Prices for long prompts end in ``_above_200k_tokens``, or another length, and those of service tiers in
``_flex``, ``_priority`` or ``_batches``. ``deprecation_date`` is the
day on which the provider switches the model off. The entry ``sample_spec`` explains the format and is no model. The file does not
say the day of its prices.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from coe.cost.rentals import checked
from coe.cost.sources.options import PriceOptions, PriceReading
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import read_text
from coe.types import ApiPrice

MODES = ("chat", "completion", "responses", "embedding", "rerank")
"""The modes that are billed by token or call; images, audio and the like have other units."""
TOKENS = {
    "input_cost_per_token": "usd_per_million_prompt_tokens",
    "output_cost_per_token": "usd_per_million_completion_tokens",
}
USUAL = (*TOKENS, "input_cost_per_request", "input_cost_per_query")
SPECIAL = {
    "input_cost_per_token_cache_hit": "usd_per_million_cached_tokens",  # DeepSeek's older entries have no other
    "cache_read_input_token_cost": "usd_per_million_cached_tokens",
    "cache_creation_input_token_cost": "usd_per_million_cache_written_tokens",
    "output_cost_per_reasoning_token": "usd_per_million_reasoning_tokens",
}
"""Prices that many models lack: these tokens then cost the same as others."""
LONGER = re.compile(r"(?<=^input_cost_per_token)_above_(\d+)k_tokens$")
"""The ending of the keys with prices for prompts above so many thousand tokens."""
TIERS = {"_flex": "flex", "_priority": "priority", "_batches": "batch"}
"""The ending of a service tier's keys -> its name in replies."""


def read(path: Path, asked: PriceOptions) -> PriceReading:
    """Prices per token or call of the hosted models in the list."""
    reading = PriceReading(asked.source_of("LiteLLM model prices", path))
    day = asked.date(path)
    left: Counter[str] = Counter()
    for model, entry in _entries(path).items():
        if model == "sample_spec":
            continue
        where = f"{path}: {model}"
        if not isinstance(entry, dict) or not isinstance(entry.get("litellm_provider"), str):
            reading.problems.append(Problem(where, "must be a mapping with litellm_provider"))
            continue
        if not asked.keeps_row(entry["litellm_provider"], "", model):
            continue
        if entry.get("mode") not in MODES:
            left[f"mode {entry.get('mode')}"] += 1
            continue
        price = _price(reading, where, model, entry, day)
        if price is None:
            left["without a price per token or call, or priced at zero"] += 1
        else:
            reading.apis.append(price)
    if left:
        reasons = "; ".join(f"{n} {why}" for why, n in left.most_common())
        reading.notes.append(f"models skipped: {reasons}")
    return reading


def _entries(path: Path) -> dict[str, Any]:
    try:
        data = json.loads(read_text(path))
    except ValueError as error:
        raise InvalidInput(Problem(str(path), "is not valid JSON", str(error), "is the file complete?")) from None
    if not isinstance(data, dict) or not data:
        raise InvalidInput(Problem(str(path), "must be a mapping of models to prices", type(data).__name__))
    return data


def _price(reading: PriceReading, where: str, model: str, entry: dict[str, Any], day: str) -> ApiPrice | None:
    """The price of one model; None where there is none, or a wrong one, which is reported."""
    lengths = {int(ending[1]) * 1000: ending[0] for ending in map(LONGER.search, entry) if ending}
    found: dict[str, float] = {}
    endings = [length + tier for length in ("", *lengths.values()) for tier in ("", *TIERS)]
    for key in (name + ending for ending in endings for name in (*USUAL, *SPECIAL)):
        value = entry.get(key)
        if value is None:
            continue
        if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value) or value < 0:
            reading.problems.append(Problem(f"{where}.{key}", "must be a number >= 0", json.dumps(value)))
            return None
        found[key] = float(value)
    if not any(found.get(key) for key in USUAL):
        return None
    longer = [{"above_prompt_tokens": n, **_per_token(found, ending)} for n, ending in sorted(lengths.items())]
    tiers = [
        {"tier": tier, "above_prompt_tokens": n, **_per_token(found, length + ending)}
        for ending, tier in TIERS.items()
        for n, length in [(0, ""), *sorted(lengths.items())]
        if all(key + length + ending in found for key in TOKENS)
    ]
    build = partial(
        ApiPrice,
        model=model,
        provider=entry["litellm_provider"],
        **_per_token(found),
        usd_per_call=found.get("input_cost_per_request", 0.0) + found.get("input_cost_per_query", 0.0),
        usd_for_long_prompts=longer,
        usd_for_service_tiers=tiers,
        ends=entry.get("deprecation_date") or None,
        source=reading.source,
        date=day,
    )
    return checked(build, where, reading.unusable)


def _per_token(found: Mapping[str, float], ending: str = "") -> dict[str, Any]:
    """The prices of tokens. ending: of the keys for long prompts, which may lack a price that is the usual one."""
    usual = {field: found.get(key + ending, found.get(key, 0.0)) for key, field in TOKENS.items()}
    special = {field: found[key + ending] for key, field in SPECIAL.items() if key + ending in found}
    return {field: per_million(usd) for field, usd in {**usual, **special}.items()}


def per_million(usd_per_token: float) -> float:
    """Dollars per million tokens, without floating-point noise: 1.5e-07 is 0.15."""
    return float(f"{usd_per_token * 1e6:.12g}")
