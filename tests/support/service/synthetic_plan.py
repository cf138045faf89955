"""A plan of four synthetic models, and requests for it."""

from __future__ import annotations

import json
from typing import Any

import numpy as np

from coe.io.web.load import Post
from coe.types import (
    BatchTiming,
    Cascade,
    Fleet,
    FleetNode,
    Member,
    Offer,
    Plan,
    Pool,
    Prices,
    Profile,
    Profiles,
    Tier,
    Workload,
)
from coe.types.pool import Column
from coe.types.tables import PredictionTable
from tests.support.service.synthetic_model import CLASSES, ESCALATED, MAX_PER_BATCH

MEMBERS = ("first", "second", "third")
OPTIONS = {"first": 0, "second": 1, "third": 2, "last": 0}
"""Member -> its own argument of `first_tier`."""
NUMBERS = {"1 KB": 52, "64 KB": 3_300, "600 KB": 31_000}
"""Body -> how many numbers an item has; as JSON text a number takes about 19 bytes."""
PAYLOAD = "1 KB"
NAME = "cascade"
DAY = "2026-11-01"


def plan_of(
    numbers: int,
    seconds_per_item: float = 0.0,
    latency_s: float = 2.0,
    batch_size: int = 32,
    columns: tuple[Column, ...] = (),
) -> Plan:
    """Three members in parallel, unanimous or on to the fourth; a replica of each, as in the composition."""
    from tests.support.plan_case import place

    target = "tests.support.service.synthetic_model:first_tier"
    members = tuple(
        Member(
            name=n,
            runner="callable",
            model=target,
            options={"member": OPTIONS[n], "seconds_per_item": seconds_per_item},
        )
        for n in OPTIONS
    )
    table = predictions()
    inputs: dict[str, Any] = {"input_shape": (numbers,)}
    if columns:
        inputs = {"input_shape": (1,), "input_dtype": "record", "columns": columns}
    found = place(
        Pool(classes=table.classes, members=members, **inputs),
        [Cascade(tiers=(Tier(members=MEMBERS, rule="vote", quorum=3), Tier(members=("last",))))],
        table,
        profiles(),
        Prices(offers=tuple(n.offer for n in fleet().nodes)),
        Workload(
            rate_per_s=1000.0, latency_s=latency_s, reference="last", max_accuracy_loss=0.05, batch_wait_s=0.002,
            router_node_type="router",
        ),
        inputs={},
        uncertified=True,
        reasons=False,
    )  # fmt: skip
    busy = {"full_batch_s": seconds_per_item * batch_size} if seconds_per_item else {}
    own = {"batch_size": batch_size, "replicas": 1, "share": 1.0, **busy}  # a smaller share would slow the members down
    placements = tuple(p.model_copy(update=own) for p in found.placements)
    return found.model_copy(update={"name": NAME, "placements": placements})


def predictions() -> PredictionTable:
    """The members' answers to a thousand items."""
    rng = np.random.default_rng(0)
    values = rng.random(1000)
    answers = np.stack([_answers(values, OPTIONS[n]) for n in OPTIONS], axis=1)
    return PredictionTable(
        members=tuple(OPTIONS),
        classes=tuple(f"c{i}" for i in range(CLASSES)),
        items=np.array([f"i{i}" for i in range(1000)]),
        labels=answers[:, 3],
        splits=np.array(["certification"] * 1000),
        answers=answers,
    )


def profiles() -> Profiles:
    """Timings of members that do nothing."""
    timings = tuple(BatchTiming(batch_size=b, latency_p50_s=1e-5, latency_p99_s=2e-5) for b in (1, 32, MAX_PER_BATCH))
    return Profiles(
        profiles=tuple(
            Profile(
                member=n, accelerator="X", timings=timings, memory_gib=0.1, origin="estimated", error_factor=2.0,
                source="for this benchmark", date=DAY,
            )
            for n in OPTIONS
        )
    )  # fmt: skip


def _answers(values: np.ndarray, member: int) -> np.ndarray:
    answer = (values * 1000).astype(np.int64) % CLASSES
    return np.where(values < ESCALATED, (answer + member) % CLASSES, answer)


def fleet(services: int = 1) -> Fleet:
    router = Offer(
        node_type="router", accelerator="CPU-x", accelerators_per_node=0, vcpus=4, memory_gib=8, usd_per_hour=0.1,
        source="for this benchmark", date=DAY,
    )  # fmt: skip
    box = router.model_copy(
        update={
            "node_type": "box",
            "accelerator": "X",
            "market": "simulated",  # otherwise replicas refuse to start without a real GPU
            "accelerators_per_node": 4,
            "accelerator_memory_gib": 16,
            "vcpus": 8,
        }
    )
    return Fleet(
        name="serving",
        nodes=(
            FleetNode(offer=router.model_copy(update={"vcpus": 4 * services}), count=1, cpu_share=1.0),  # their routers
            FleetNode(offer=box, count=services, cpu_share=1.0),
        ),
    )


def requests_of(body: str, prefix: str = "", *, is_binary: bool = False) -> list[Post]:
    """Requests with an item each, as JSON or as binary tensors of the Open Inference Protocol."""
    rows = np.random.default_rng(1).random((64, NUMBERS[body]))
    if not is_binary:
        return [Post(f"{prefix}/predict", json.dumps({"items": [{"input": row}]}).encode()) for row in rows.tolist()]
    tensor = {"name": "input", "datatype": "FP32", "shape": [1, NUMBERS[body]]}
    size = {"parameters": {"binary_data_size": 4 * NUMBERS[body]}}
    head = json.dumps({"inputs": [{**tensor, **size}]}).encode()
    framing = {"Inference-Header-Content-Length": str(len(head))}
    return [
        Post(f"{prefix}/v2/models/{NAME}/infer", head + row.tobytes(), "application/octet-stream", framing)
        for row in rows.astype("<f4")
    ]
