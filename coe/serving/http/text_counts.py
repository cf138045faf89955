"""The texts that have exceeded a token limit since this process started, by model. They outlast a change of plan."""

from __future__ import annotations

from collections import Counter

TRUNCATED_TEXTS: Counter[str] = Counter()
REJECTED_TEXTS: Counter[str] = Counter()
LONG_TEXTS: Counter[str] = Counter()
"""Texts beyond the certified length, by reference model."""
