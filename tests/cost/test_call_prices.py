"""Dollars of a call for the search, where some members are hosted models: the same that a plan counts with."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from coe.cost.model import unit_costs
from coe.cost.tokens import calls_usd
from coe.errors import InvalidInput
from coe.placement.solver.call_prices import call_prices
from coe.placement.solver.candidates import PlanningInputs, hosted_members
from coe.types import ApiPrice, Prices, Profiles, TokenLengths
from coe.types.tables import PredictionTable
from tests.support import factories, hosted_case
from tests.support.hosted_case import pool, profiles

PRICE = hosted_case.price(usd_per_call=0.001, source="hosted tests")


def prices(*apis: ApiPrice) -> Prices:
    return hosted_case.prices(*(apis or (PRICE,)))


def table(tokens: bool = True) -> PredictionTable:
    given = factories.table()
    if not tokens:
        return given
    counts = np.random.default_rng(0).integers(1, 900, (*given.answers.shape, 2)).astype(np.int32)
    return replace(given, tokens=counts)


def test_hosted_members_cost_their_recorded_tokens_and_others_their_nodes() -> None:
    given = table()
    found = call_prices(given, pool(), profiles(), prices(), None, 4.0)
    assert found.by_item
    assert given.tokens is not None
    large = given.members.index("large")
    expected = calls_usd(PRICE, given.tokens[:, large])
    np.testing.assert_allclose(found.per_call[:, large], expected)
    others = [m for m in given.members if m != "large"]
    on_nodes = unit_costs(others, profiles(), prices(), batch=4.0)
    for member in others:
        np.testing.assert_allclose(found.per_call[:, given.members.index(member)], on_nodes[member])
    assert "hosted tests" in found.source


def test_the_mean_is_what_a_plan_counts_with() -> None:
    given = table()
    found = call_prices(given, pool(), profiles(), prices(), None, 4.0)
    inputs = PlanningInputs(pool(), given, profiles(), prices(), factories.workload())
    asked = {"large": np.ones(len(given), dtype=np.bool_)}
    hosted = hosted_members(["large"], asked, inputs)
    assert found.mean()["large"] == pytest.approx(hosted["large"].usd_per_call)


def test_without_tokens_the_workloads_lengths_count_and_a_price_per_call_needs_neither() -> None:
    lengths = (
        TokenLengths(prompt_tokens=100, completion_tokens=10, share=0.5),
        TokenLengths(prompt_tokens=300, completion_tokens=30, share=0.5),
    )
    work = factories.workload(tokens=lengths)
    found = call_prices(table(tokens=False), pool(), profiles(), prices(), work, 4.0)
    assert not found.by_item
    assert found.mean()["large"] == pytest.approx((200 * 2 + 20 * 8) / 1e6 + 0.001)
    per_call = PRICE.model_copy(update={"usd_per_million_prompt_tokens": 0.0, "usd_per_million_completion_tokens": 0.0})
    found = call_prices(table(tokens=False), pool(), profiles(), prices(per_call), None, 4.0)
    assert found.mean()["large"] == pytest.approx(0.001)
    with pytest.raises(InvalidInput, match="apis: big-1: is priced per token, but no token counts are available"):
        call_prices(table(tokens=False), pool(), profiles(), prices(), factories.workload(), 4.0)


def test_a_hosted_member_that_nobody_prices_is_refused_with_file_key_and_remedy() -> None:
    with pytest.raises(InvalidInput, match=r"profiles: large: has a profile on API.*add the model to the pool"):
        call_prices(table(), None, profiles(), prices(), None, 4.0)
    other = PRICE.model_copy(update={"model": "other-1"})
    with pytest.raises(InvalidInput, match=r"my.yaml: apis: big-1: has no price.*add it to my.yaml under apis"):
        call_prices(table(), pool(), profiles(), prices(other), None, 4.0, "my.yaml")
    both = Profiles(profiles=(*profiles().profiles, factories.profile("large", "T4", 0.02)))
    with pytest.raises(InvalidInput, match="its API model name is unknown"):  # not silently at the price of a node
        call_prices(table(), None, both, prices(), None, 4.0)


def test_without_hosted_members_nothing_changes() -> None:
    found = call_prices(table(), factories.pool(), factories.profiles(), factories.prices(), None, 4.0)
    assert found.mean() == unit_costs(table().members, factories.profiles(), factories.prices(), batch=4.0)
