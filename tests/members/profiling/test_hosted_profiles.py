"""The cost of timing hosted models: shown first, agreed to, and never paid once per node type."""

from __future__ import annotations

from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import pytest

from coe.cost.fees import hosted_model
from coe.errors import InvalidInput
from coe.members.base import RUNNERS, BatchReply
from coe.members.profiling.hosted import BATCH_SIZES, profile_hosted
from coe.members.profiling.quote import BYTES_PER_TOKEN, quotes, refuse_unlisted
from coe.types import Member, Pool, Prices
from tests.support import factories, hosted_case
from tests.support.hosted_case import price

TEXTS = np.array([["x" * 30], ["y" * 60]])
PROMPT_TOKENS, COMPLETION_TOKENS = 10, 5


def member(name: str, **options: Any) -> Member:
    given = {"base_url": "https://llm.test/v1", "model": name, "max_tokens": 100, **options}
    return Member(name=name, runner="openai", options=given)


def pool(*members: Member) -> Pool:
    return Pool(classes=("a", "b"), input_shape=(1,), input_dtype="text", members=members)


class Endpoint(hosted_case.Endpoint):
    """Counts what it is asked instead of asking; answers everything."""

    asked: ClassVar[dict[str, int]] = {}

    def __init__(self, member: Member, *_: Any) -> None:
        self.name = member.name

    def ask(self, batch: np.ndarray) -> BatchReply:
        self.asked[self.name] = self.asked.get(self.name, 0) + len(batch)
        probs = np.eye(2, dtype=np.float32)[[0] * len(batch)]
        return BatchReply(probs, np.tile(np.array([PROMPT_TOKENS, COMPLETION_TOKENS], dtype=np.int32), (len(batch), 1)))


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """Member -> requests that were sent."""
    monkeypatch.setitem(RUNNERS, "openai", Endpoint)
    monkeypatch.setattr(Endpoint, "asked", {})
    return Endpoint.asked


TWO = pool(member("one"), member("two"))
PRICES = Prices(apis=(price("one"), price("two")))
RUNS = 5
SENT = (RUNS + 1) * sum(BATCH_SIZES)


def test_each_is_asked_once_and_no_cluster_is_needed(tmp_path: Path, asked: dict[str, int]) -> None:
    found = profile_hosted(TWO, tmp_path, PRICES, TEXTS, runs=RUNS, today=factories.DAY).profiles
    assert asked == {"one": SENT, "two": SENT}
    assert [(p.member, p.accelerator) for p in found] == [("one", "API"), ("two", "API")]


def test_models_without_a_price_are_refused_with_the_file_that_should_have_it() -> None:
    with pytest.raises(
        InvalidInput, match=r"members\[0\] 'one': options.model: is not listed under apis in"
    ) as refused:
        refuse_unlisted(TWO, factories.prices(), "fleet.yaml")
    assert "list it in fleet.yaml under apis" in str(refused.value)
    assert "members[1] 'two'" in str(refused.value)


@pytest.mark.parametrize("url", ["http://localhost:8000/v1", "http://127.0.0.1:8000/v1", "http://[::1]:8000/v1"])
def test_a_server_on_the_node_itself_is_timed_where_it_runs(url: str) -> None:
    own = member("own", base_url=url)
    refuse_unlisted(pool(own), factories.prices(), "fleet.yaml")
    assert hosted_model(own, factories.prices()) is None  # so it is profiled like any member


@pytest.mark.parametrize("url", ["http://10.0.0.4:8000/v1", "https://localhost.evil.test/v1"])
def test_a_server_elsewhere_is_not_taken_for_one_of_the_node(url: str) -> None:
    with pytest.raises(InvalidInput, match="every node type would send it requests"):
        refuse_unlisted(pool(member("own", base_url=url)), factories.prices(), "fleet.yaml")


def test_a_quote_counts_the_prompts_and_the_longest_replies(tmp_path: Path) -> None:
    asking = pool(member("one", prompt="{item}!", system="abc"), member("two", max_tokens=None))
    options = {**asking.members[1].options}
    del options["max_tokens"]
    asking = asking.model_copy(
        update={"members": (asking.members[0], asking.members[1].model_copy(update={"options": options}))}
    )
    one, two = quotes(asking, tmp_path, Prices(apis=(price("one", usd_per_call=0.01), price("two"))), TEXTS, (1, 2), 3)
    assert one.requests == 12
    assert one.prompt_tokens == pytest.approx((45 + 1 + 3) / BYTES_PER_TOKEN)
    assert one.usd == pytest.approx(12 * (one.prompt_tokens * 2e-6 + 100 * 8e-6 + 0.01))
    assert two.completion_tokens == 1000
    assert "assumed, since the model sets no max_tokens" in str(two)


def test_a_price_by_the_token_that_nobody_counts_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="priced per token, but the endpoint does not count tokens"):
        quotes(pool(member("one", count_tokens=False)), tmp_path, Prices(apis=(price("one"),)), TEXTS, (1,), 3)
