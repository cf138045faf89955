"""Hosted models are asked and timed over a real connection, and what they say is what was recorded."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe import predict
from coe.errors import InvalidInput, Unavailable
from coe.io.data.dataset import DataSet
from coe.members.profiling.hosted import profile_hosted
from coe.types import ABSTAINED, MISSING_VOTE, ApiPrice, Member, Pool, Prices
from coe.types.tables import PredictionTable
from tests.gateway.provider_case import running
from tests.support import factories
from tests.support.replay_endpoint import ReplayEndpoint

ITEMS = 120


def recorded() -> PredictionTable:
    """Three models' letters with token counts; some abstentions, one answer missing."""
    table = factories.table(n=ITEMS, members=("cheap", "middle", "dear"), classes=5, probs=False)
    answers = table.answers.copy()
    answers[::7, 0] = ABSTAINED
    answers[3, 1] = MISSING_VOTE
    tokens = np.random.default_rng(0).integers(1, 900, (ITEMS, 3, 2)).astype(np.int32)
    tokens[3, 1] = 0
    return replace(table, classes=tuple("ABCDE"), answers=answers, tokens=tokens)


TABLE = recorded()


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    """The endpoint on a port of its own; it ends with the module."""
    with running(ReplayEndpoint(TABLE)) as address:
        yield f"{address}/v1"


def pool(url: str, **options: Any) -> Pool:
    members = tuple(
        Member(
            name=name,
            runner="openai",
            options={"base_url": url, "model": name, "prompt": "[item {item}]", "extract": "letter", **options},
        )
        for name in TABLE.members
    )
    return Pool(classes=TABLE.classes, input_shape=(1,), input_dtype="text", members=members)


DATA = DataSet(TABLE.items[:, None], TABLE.labels, TABLE.items, TABLE.splits)


@pytest.mark.slow
def test_what_is_predicted_through_the_endpoint_is_what_was_recorded(url: str) -> None:
    found = predict(pool(url, retries=0), Path(), DATA)
    assert (found.answers == TABLE.answers).all()
    assert found.tokens is not None
    assert (found.tokens == TABLE.tokens).all()
    assert found.probs is None


def test_a_model_that_the_endpoint_lacks_is_told_with_its_own_words(url: str) -> None:
    lost = pool(url).members[0].model_copy(update={"options": {**pool(url).members[0].options, "model": "gpt-9"}})
    with pytest.raises(Unavailable, match="model 'cheap'.*rejected every request: 404.*gpt-9"):
        predict(pool(url).model_copy(update={"members": (lost,)}), Path(), DATA)


# --- Profiles of hosted models ----------------------------------------------------------------------------------------


def api(model: str) -> ApiPrice:
    return ApiPrice(model=model, provider="p", usd_per_call=0.1, source="tests", date=factories.DAY)


def test_hosted_members_are_profiled_by_the_requests_under_way(url: str) -> None:
    prices = Prices(apis=(api("cheap"), api("dear")))
    found = profile_hosted(pool(url), Path(), prices, DATA.x, batch_sizes=(1, 4), runs=3, today=factories.DAY)
    assert [(p.member, p.accelerator) for p in found.profiles] == [("cheap", "API"), ("dear", "API")]
    for profile in found.profiles:
        assert [(t.batch_size, t.runs) for t in profile.timings] == [(1, 3), (4, 3)]
        assert profile.origin == "measured"
        assert url in profile.source


def test_failed_requests_are_not_timed_and_local_members_are_not_asked(url: str) -> None:
    sample = TABLE.items[3:4, None]
    asking = pool(url, retries=0)
    with pytest.raises(Unavailable, match="model 'middle': 1 of 1 requests failed during profiling"):
        profile_hosted(
            asking, Path(), Prices(apis=(api("middle"),)), sample, batch_sizes=(1,), runs=3, today=factories.DAY
        )
    with pytest.raises(InvalidInput, match="has no hosted model that is in the price list"):
        profile_hosted(asking, Path(), Prices(apis=(api("other"),)), DATA.x, runs=3, today=factories.DAY)


@pytest.mark.slow
def test_they_are_timed_through_the_real_runner(url: str) -> None:
    asking = pool(url)
    only = asking.model_copy(update={"members": asking.members[2:]})
    prices = Prices(apis=(api("dear"),))
    (found,) = profile_hosted(only, Path(), prices, DATA.x, runs=3, today=factories.DAY).profiles
    assert (found.member, found.accelerator) == ("dear", "API")
    assert [(t.batch_size, t.runs) for t in found.timings] == [(n, 3) for n in (1, 2, 4, 8, 16)]
