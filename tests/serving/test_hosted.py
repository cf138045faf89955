"""Hosted models in service: how they are deployed, what a batch costs, and that batches do not wait for each other."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe.cost.fees import call_fee_usd
from coe.errors import InvalidInput
from coe.io.storage.files import read, write
from coe.ledger.report.summarise import summarise
from coe.members.base import RUNNERS, BatchReply
from coe.members.fees import item_fees_usd
from coe.serving.app import MEMBER_QUEUE, CascadeArgs, build
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.member import HostedReplica, MemberReplica
from coe.types import Member, Plan, Pool
from coe.types.records import NodeSpan
from tests.support import hosted_case, plan_case

NAN = float("nan")
PRICE = hosted_case.price(usd_per_call=0.01)
PER_CALL = hosted_case.per_call(0.01)


def planned() -> Plan:
    """`large` is hosted, at a price per call."""
    return plan_case.planned(
        pool=hosted_case.pool(extract="mention"),
        profiles=hosted_case.profiles(),
        prices=hosted_case.prices(PER_CALL),
        latency_s=2.0,
    )


def test_the_plan_carries_the_prices_of_the_models_it_calls(tmp_path: Path) -> None:
    found = planned()
    assert found.apis == (PER_CALL,)
    assert found.api("big-1") == PER_CALL
    write(tmp_path / "plan.yaml", found)
    assert read(tmp_path / "plan.yaml", Plan) == found
    with pytest.raises(InvalidInput, match="no hosted model is named 'other'"):
        found.api("other")


def test_hosted_models_are_called_from_the_routers_node_and_take_none_of_it() -> None:
    found = planned()
    bound = build(CascadeArgs(plan=found))._bound_deployment
    assert {p.api for p in found.placements} == {None, "big-1"}
    for placement in found.placements:
        deployment = bound.init_args[2][placement.deployment]._bound_deployment
        assert deployment.func_or_class is (MemberReplica if placement.api is None else HostedReplica)
        if placement.api is not None:
            assert placement.node_type == found.router.node_type
            options = deployment.ray_actor_options
            assert (options["num_cpus"], options["num_gpus"]) == (0, 0)
            assert options["label_selector"] == {NODE_TYPE_LABEL: found.router.node_type}
            assert deployment.max_ongoing_requests == max(MEMBER_QUEUE, placement.calls_at_once or 0)
            assert deployment.init_args[2] == PER_CALL


def test_a_fee_counts_the_calls_that_were_answered_by_their_tokens() -> None:
    probs = np.array([[1, 0], [0, 0], [NAN, NAN]], dtype=np.float32)
    tokens = np.array([[100, 10], [200, 20], [0, 0]], dtype=np.int32)
    expected = (300 * 2.0 + 30 * 8.0) / 1e6 + 2 * 0.01
    fees_usd, unpriced = item_fees_usd(PRICE, BatchReply(probs, tokens))
    assert fees_usd.sum() == pytest.approx(expected)
    assert not unpriced.any()
    assert item_fees_usd(PER_CALL, BatchReply(probs))[0].sum() == pytest.approx(0.02)


def test_what_nobody_knows_the_price_of_is_counted_and_not_free() -> None:
    """Answers whose tokens nobody counted, and a request that timed out twice."""
    probs = np.array([[1, 0], [0, 0], [NAN, NAN]], dtype=np.float32)
    fees_usd, unpriced = item_fees_usd(PRICE, BatchReply(probs, None, np.array([0, 0, 2])))
    assert unpriced.tolist() == [1, 1, 2]
    assert fees_usd.tolist() == [0.01, 0.01, 0.0]
    free = hosted_case.per_call(0.0)
    assert [part.any() for part in item_fees_usd(free, BatchReply(probs, None, np.array([0, 0, 2])))] == [False, False]


class Gate(hosted_case.Endpoint):
    """A runner none of whose batches is answered before two of them are asked."""

    def __init__(self, member: Member, *_: Any) -> None:
        assert member.options == {"max_concurrency": 16}
        self.barrier = threading.Barrier(2, timeout=10)

    def ask(self, batch: np.ndarray) -> BatchReply:
        self.barrier.wait()
        time.sleep(0.05)
        return BatchReply(np.eye(2, dtype=np.float32)[[0] * len(batch)], np.full((len(batch), 2), 1000, dtype=np.int32))


@pytest.mark.slow
def test_batches_are_under_way_side_by_side_and_keep_no_machine_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(RUNNERS, "gate", Gate)
    pool = Pool(classes=("a", "b"), input_shape=(1,), input_dtype="text", members=(Member(name="m", runner="gate"),))
    placement = planned().placements[0].model_copy(update={"member": "m", "calls_at_once": 4, "batch_size": 4})
    replica = HostedReplica(pool, placement, PRICE, ".")

    async def both() -> list[Any]:
        return list(await asyncio.gather(*(replica.predict(np.array([["x"], ["y"]])) for _ in range(2))))

    for reply in asyncio.run(both()):
        assert reply.probs.tolist() == [[1, 0], [1, 0]]
        assert (reply.busy_s, reply.node) == (0.0, "")
        assert reply.fee_usd == pytest.approx(2 * (0.01 + (2000 + 8000) / 1e6))


# --- Fees in plan and report -------------------------------------------------------------------------------------------


def test_what_a_report_expects_of_a_plan_with_hosted_models_adds_up_to_its_usage() -> None:
    found = planned()
    span = NodeSpan(found.router.node_type, 1, 1.0, 0.0, 3600.0)
    calls = summarise(found, [span]).calls
    per_1k = {row.member: row.usd_per_1k_predicted for row in calls}
    assert per_1k["large"] == pytest.approx(1000 * found.stats.calls["large"] * PER_CALL.usd_per_call)
    assert sum(per_1k.values()) == pytest.approx(found.cost.usd_per_1k_usage)


def test_members_that_share_a_model_keep_their_own_fees() -> None:
    found = planned()
    placement = next(p for p in found.placements if p.api is not None)
    other = placement.model_copy(update={"member": "other"})
    line = next(one for one in found.usage_lines if one.name == "API: big-1")
    dearer = line.model_copy(update={"unit_price_usd": 3 * line.unit_price_usd, "usd": 3 * line.usd})
    both = found.model_copy(
        update={"placements": (*found.placements, other), "usage_lines": (*found.usage_lines, dearer)}
    )
    assert call_fee_usd(both, placement) == pytest.approx(0.01)
    assert call_fee_usd(both, other) == pytest.approx(0.03)
    assert call_fee_usd(found, found.placements[0]) == 0.0
