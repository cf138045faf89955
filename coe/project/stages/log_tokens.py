"""The token counts of a hosted model's logged rows, which its price depends on and its log does not have."""

from __future__ import annotations

import numpy as np

from coe.types import IntArray, Tokens

_PROMPT = 0


def extrapolated_tokens(counted: Tokens, rows: IntArray, request_bytes: IntArray, answers: IntArray) -> Tokens | None:
    """Return token counts for all rows from those of a sample, or None if every request of the sample failed.

    A prompt's tokens grow with its length. A reply has the mean length of its class, because the sample has too
    many rows of rare classes, and a guard model writes more about those.

    Args:
        counted: The prompt and completion tokens that the provider reported, of shape (sample, 2).
        rows: The sample's positions among all rows.
        request_bytes: The size of each row's request.
        answers: Each row's logged class, or a negative number for none.
    """
    is_billed = counted[:, _PROMPT] > 0
    if not is_billed.any():
        return None

    counted = counted[is_billed]
    rows = rows[is_billed]

    tokens = np.tile(counted.mean(axis=0), (len(answers), 1))
    for answer in np.unique(answers[rows]):
        tokens[answers == answer] = counted[answers[rows] == answer].mean(axis=0)

    sizes = request_bytes[rows]
    prompts = counted[:, _PROMPT]
    per_byte = max(0.0, np.polyfit(sizes, prompts, 1)[0]) if np.ptp(sizes) else prompts.mean() / max(1, sizes[0])
    tokens[:, _PROMPT] = np.maximum(1, prompts.mean() + per_byte * (request_bytes - sizes.mean()))

    # Rounding the running totals keeps the means, which matters for replies of two or three tokens.
    whole: Tokens = np.diff(np.rint(tokens.cumsum(axis=0)), axis=0, prepend=0).astype(np.int32)
    whole[rows] = counted
    return whole
