"""The price of a request to a hosted model before it is sent, from its size and the tokens of earlier requests."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
from numpy.typing import ArrayLike

from coe.cost.tokens import calls_usd, tier_price
from coe.members.profiling.quote import ASSUMED_COMPLETION, BYTES_PER_TOKEN
from coe.scoring.answer_cache import CachedAnswer
from coe.types import FloatArray, TokenPrice

BATCH_TIER = "batch"
"""The service tier whose prices apply to the Batch API."""
HISTORY_REQUESTS = 2000
"""The number of recent requests from which tokens are predicted."""
MIN_HISTORY_REQUESTS = 20
FRAMING_TOKENS = 16
"""The most tokens that a provider adds around the messages of a request."""
MAX_BYTES_PER_TOKEN = 6.0
MIN_RELATIVE_ERROR = 0.02

_LATEST_REQUESTS = 100
_MIN_SIZE_VARIATION = 0.05
"""The relative spread of the requests' sizes below which they cannot show how tokens grow with size."""


class RequestPricer:
    """Prices requests by their size in bytes.

    Tokens are predicted by linear regression on the recent requests. Without enough of those, prompts are priced by a
    rule of thumb and completions at their limit.

    Args:
        price: The model's price.
        max_tokens: The limit on its completion tokens, if it has one.
        history: Its recent answers, the newest first.
    """

    def __init__(self, price: TokenPrice, max_tokens: int | None, history: Sequence[CachedAnswer]) -> None:
        self.price = price
        self._max_tokens = max_tokens

        timed = [answer.busy_s for answer in history if answer.busy_s]
        self.request_s = float(np.mean(timed)) if timed else 0.0

        counted = [answer for answer in history if answer.prompt_tokens]
        self.has_history = len(counted) >= MIN_HISTORY_REQUESTS
        self._sizes = np.array([answer.request_bytes for answer in counted], dtype=np.float64)
        self.mean_request_bytes = float(self._sizes.mean()) if counted else 0.0
        self._tokens = _token_counts(counted)
        self._intercepts, self._slopes = self._fit()

    def expected_usd(self, sizes: ArrayLike) -> FloatArray:
        """Return the expected price of requests of these sizes."""
        return calls_usd(self.price, self._expected_tokens(sizes))

    def paid_usd(self, answers: Sequence[CachedAnswer]) -> FloatArray:
        """Return the list price of the requests that gave these answers, by their own tokens if those were counted."""
        tokens = _token_counts(answers)
        expected_usd = self.expected_usd([answer.request_bytes for answer in answers])
        return np.where(tokens[:, 0] > 0, calls_usd(self.price, tokens), expected_usd)

    def upper_bound_usd(self, sizes: ArrayLike) -> FloatArray:
        """Return the most that requests of these sizes cost.

        No tokenizer needs more than one token per byte. Without `max_tokens` the bound on the completion is a guess.
        """
        expected_prompts = self._expected_tokens(sizes)[:, 0]
        prompts = np.maximum(np.add(sizes, FRAMING_TOKENS), 1.25 * expected_prompts)

        longest = self._tokens[:, 1].max(initial=0)
        if self._max_tokens is not None:
            completion = max(self._max_tokens, longest)  # some providers count reasoning tokens beyond the limit
        else:
            completion = max(2 * longest, FRAMING_TOKENS if self.has_history else ASSUMED_COMPLETION)
        return calls_usd(self.price, np.column_stack([prompts, np.full(len(prompts), completion)]))

    def total_range_usd(self, sizes: ArrayLike) -> tuple[float, float]:
        """Return the lowest and the highest plausible price of all these requests together."""
        if self.has_history:
            total_usd = float(self.expected_usd(sizes).sum())
            return max(0.0, total_usd * (1 - self.relative_error)), total_usd * (1 + self.relative_error)

        prompts = np.divide(sizes, MAX_BYTES_PER_TOKEN)
        lowest_usd = calls_usd(self.price, np.column_stack([prompts, np.ones(len(prompts))]))
        return float(lowest_usd.sum()), float(self.upper_bound_usd(sizes).sum())

    @property
    def basis(self) -> str:
        """A phrase that says what the expected prices rest on."""
        if len(self._sizes):
            return "tokens as in earlier requests"
        if self._max_tokens is not None:
            return f"prompt tokens from length, and max_tokens of {self._max_tokens:,}"
        return f"prompt tokens from length, and {ASSUMED_COMPLETION:,} completion tokens, since max_tokens is not set"

    @property
    def relative_error(self) -> float:
        """The uncertainty of the expected price of many requests, as a share of it.

        This is two standard errors, or the deviation of the latest requests if that is larger.
        """
        paid_usd = calls_usd(self.price, self._tokens)
        if not paid_usd.any():
            return MIN_RELATIVE_ERROR

        residuals = paid_usd - self.expected_usd(self._sizes)
        error_usd = max(2 * residuals.std() / math.sqrt(len(residuals)), abs(residuals[:_LATEST_REQUESTS].mean()))
        return MIN_RELATIVE_ERROR + float(error_usd / paid_usd.mean())

    @property
    def batch_discount(self) -> float | None:
        """The price of a typical request in a batch as a share of its list price; None without a batch price."""
        tokens = self._tokens.mean(axis=0) if len(self._tokens) else np.array([1.0, 1.0])
        batch_price = tier_price(self.price, round(tokens[0]), BATCH_TIER)
        if batch_price is None:
            return None

        list_usd = float(calls_usd(self.price, tokens))
        return float(calls_usd(batch_price, tokens)) / list_usd if list_usd else 1.0

    def _expected_tokens(self, sizes: ArrayLike) -> FloatArray:
        """Return the prompt, completion and cached tokens of each request, with shape (requests, 3)."""
        tokens: FloatArray = np.maximum(0.0, self._intercepts + np.outer(np.asarray(sizes), self._slopes))
        tokens[:, 2] = np.minimum(tokens[:, 2], tokens[:, 0])
        return tokens

    def _fit(self) -> tuple[FloatArray, FloatArray]:
        """Return the intercepts and the slopes per byte of the prompt, completion and cached tokens."""
        if not len(self._sizes):
            completion = self._max_tokens or ASSUMED_COMPLETION
            return np.array([0.0, completion, 0.0]), np.array([1 / BYTES_PER_TOKEN, 0.0, 0.0])

        mean_size = max(1.0, self._sizes.mean())
        mean_tokens = self._tokens.mean(axis=0)
        if self.has_history and self._sizes.std() > _MIN_SIZE_VARIATION * mean_size:
            slopes = np.maximum(0.0, np.polyfit(self._sizes, self._tokens, 1)[0])
        else:
            slopes = np.array([mean_tokens[0] / mean_size, 0.0, 0.0])
        return mean_tokens - slopes * mean_size, slopes


def _token_counts(answers: Sequence[CachedAnswer]) -> FloatArray:
    counts = [(answer.prompt_tokens, answer.completion_tokens, answer.cached_tokens) for answer in answers]
    return np.array(counts, dtype=np.float64).reshape(-1, 3)
