"""A hosted model among the members of `factories`: `large` is big-1, asked over the network and paid by the call."""

from __future__ import annotations

from typing import Any

import numpy as np

from coe.members.base import BatchReply
from coe.types import ApiPrice, Member, Pool, Prices, Profiles
from tests.support import factories

MODEL = "big-1"


def price(model: str = MODEL, **changes: Any) -> ApiPrice:
    """By tokens, where nothing else is said."""
    fields = {"usd_per_million_prompt_tokens": 2.0, "usd_per_million_completion_tokens": 8.0, **changes}
    return ApiPrice(**{"model": model, "provider": "p", "source": "tests", "date": factories.DAY, **fields})


def per_call(usd: float) -> ApiPrice:
    """The same, whatever is said."""
    return price(usd_per_million_prompt_tokens=0.0, usd_per_million_completion_tokens=0.0, usd_per_call=usd)


def pool(**options: Any) -> Pool:
    """The usual members, of which `large` is hosted."""
    hosted = Member(
        name="large", runner="openai", options={"base_url": "https://llm.test/v1", "model": MODEL, **options}
    )
    usual = factories.pool()
    return usual.model_copy(update={"members": tuple(hosted if m.name == "large" else m for m in usual.members)})


def profiles(item_s: float = 0.02) -> Profiles:
    """The usual ones, and how long `large` takes for an item."""
    local = (p for p in factories.profiles().profiles if p.member != "large")
    return Profiles(profiles=(*local, factories.profile("large", "API", item_s)))


def prices(*apis: ApiPrice) -> Prices:
    """The usual offers, and hosted models: by default the one above."""
    return factories.prices().model_copy(update={"apis": apis or (price(),)})


class Endpoint:
    """A runner like those of hosted models. Whoever uses it says what it answers, in `ask`."""

    def load(self) -> None: ...

    def close(self) -> None: ...

    def memory_gib(self) -> float:
        return 0.0

    def predict(self, batch: np.ndarray) -> np.ndarray:
        return self.ask(batch).probs

    def ask(self, batch: np.ndarray) -> BatchReply:
        raise NotImplementedError
