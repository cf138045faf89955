"""The stored size of quantized weights."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

BYTES_OF_BITS = {4: 0.56, 8: 1.0, 16: 2.0}
"""Bytes of a weight; formats of four bits store scales, too."""


def stored_bits(settings: Mapping[str, Any]) -> int:
    """Return the bits of a weight in a `quantization_config`."""
    groups = (group.get("weights") or {} for group in (settings.get("config_groups") or {}).values())
    stated = settings.get("bits") or next((weights.get("num_bits") for weights in groups), None)
    if stated or settings.get("load_in_4bit"):
        return 4 if (stated or 4) <= 4 else 8
    return bits_in(f"{settings.get('quant_algo')} {settings.get('quant_method')}") or 8


def bits_in(name: str) -> int | None:
    """Return the bits of a weight that a name states, as in ``Qwen3-32B-AWQ``; 5 and 6 count as 8."""
    if re.search(r"fp8|int8|w8a|8-?bit|\bq[568]_", name, re.IGNORECASE):
        return 8
    return 4 if re.search(r"awq|gptq|fp4|int4|w4a|4-?bit|bitsandbytes|\bi?q[234]_", name, re.IGNORECASE) else None
