"""`coe profile` of release 0.1.0 with hosted models: approval, the spending limit and resuming."""

from collections import Counter
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.members.base import RUNNERS, BatchReply
from coe.types import Member, Pool, Prices
from tests.support import hosted_case

PROFILE = "profile hosted.yaml --prices prices.yaml --data texts.npz --requests 124 -o new.yaml"


@pytest.fixture
def requests(command, monkeypatch):  # noqa: ARG001
    """Write a pool of two hosted models, and return the number of requests that each has received."""
    counts = Counter()

    class Endpoint(hosted_case.Endpoint):
        def __init__(self, member, *_):
            self.name = member.name

        def ask(self, batch):
            counts[self.name] += len(batch)
            tokens = np.tile(np.array([1000, 0], dtype=np.int32), (len(batch), 1))  # $0.002, far above the estimate
            return BatchReply(np.eye(2, dtype=np.float32)[[0] * len(batch)], tokens)

    monkeypatch.setitem(RUNNERS, "openai", Endpoint)

    names = ("one", "two")
    options = {"base_url": "https://llm.test/v1", "max_tokens": 1}
    members = tuple(Member(name=name, runner="openai", options=options | {"model": name}) for name in names)
    coe.write("hosted.yaml", Pool(classes=("a", "b"), input_shape=(1,), input_dtype="text", members=members))
    coe.write("prices.yaml", Prices(apis=tuple(hosted_case.price(name) for name in names)))
    np.savez("texts.npz", x=[["first"], ["second"]], y=[0, 1], items=["a", "b"], splits=["test", "test"])
    return counts


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "approve them with --yes"),
        ("--max-usd 0.0001", "--max-usd: is below the estimated cost"),
        ("--yes --requests 100", "--requests: must be at least 124"),
    ],
)
def test_nothing_is_sent_without_a_sufficient_approval(command, requests, options, message):
    assert message in command(f"{PROFILE} {options}", exit_code=2)
    assert not requests


def test_hosted_models_are_profiled_without_a_cluster(command, requests):
    command(f"{PROFILE} --yes")

    assert requests == {"one": 124, "two": 124}
    assert [profile.accelerator for profile in coe.read("new.yaml").profiles] == ["API", "API"]


def test_a_run_that_reached_the_spending_limit_can_be_resumed(command, requests):
    assert "the limit is $0.3" in command(f"{PROFILE} --max-usd 0.3", exit_code=1)
    assert requests["two"] < 124
    requests.clear()

    command(f"{PROFILE} --max-usd 0.3 --resume")

    assert requests == {"two": 124}
    assert [profile.member for profile in coe.read("new.yaml").profiles] == ["one", "two"]
    assert not Path("new.partial.yaml").exists()
