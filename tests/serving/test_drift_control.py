"""`tighten` in a router on a virtual clock: the limit, the budget, the reference's capacity, and restarts."""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.ledger.report.sums.audits import Audited
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.audits import AuditSampler, usd_per_audit
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.drift_state import SAVE_INTERVAL_S, FolderStore
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ClusterView, ModelAccess
from coe.types import Audits, Member, Placement, Plan
from coe.types.records import Answer
from tests.serving.active_plan_case import quick
from tests.support import report_case

pytestmark = pytest.mark.slow

STORED_STATE = Path(__file__).parents[1] / "stored/0.6.0/drift"
"""The state that release 0.6.0 wrote for `PLAN` after 200 differing answers."""
LIMIT = 0.05
AUDITS = Audits(share=0.5, usd_per_hour=1000.0, alarm_above=LIMIT, tighten=True)
REQUEST_ITEMS = 20
REQUEST_GAP_S = 0.1


def plan_with(reference_s: float = 0.0001) -> Plan:
    """Return a plan whose four reference replicas take this long per item."""
    plan = quick(report_case.plan())
    placements = []
    for placement in plan.placements:
        busy_s = reference_s if placement.member == "large" else 0.0001
        timing = {"batch_size": REQUEST_ITEMS, "expected_busy_s": busy_s, "full_batch_s": REQUEST_ITEMS * busy_s}
        placements.append(placement.model_copy(update=timing))
    return plan.model_copy(update={"placements": tuple(placements)})


PLAN = plan_with()


class Service:
    """A router whose cheap models always answer class 0, and whose reference answers the item's value."""

    def __init__(
        self, plan: Plan = PLAN, audits: Audits = AUDITS, ledger: Path | None = None, store: FolderStore | None = None
    ) -> None:
        self.fails_on_differences = False
        self._rng = np.random.default_rng(1)
        self._replicas = {placement.member: asyncio.Semaphore(placement.replicas) for placement in plan.placements}

        clock = asyncio.get_running_loop().time
        sampler = AuditSampler(audits, plan, np.random.default_rng(0), clock())
        folder = None if ledger is None else str(ledger)
        self.active = ActivePlan(
            plan,
            ModelAccess(self._call),
            RouterSettings(ledger_dir=folder),
            ClusterView(drift_store=store),
            sampler=sampler,
            clock=clock,
        )

    async def _call(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        busy_s = len(batch) * placement.expected_busy_s
        async with self._replicas[placement.member]:
            await asyncio.sleep(busy_s)

        labels = batch[:, 0] * (placement.member == "large")
        if self.fails_on_differences and labels.any():
            raise ValueError("unknown category")
        return MemberReply(np.eye(3, dtype=np.float32)[labels], busy_s)

    async def send(self, queries: int, differing: float) -> tuple[float, float]:
        """Send queries, which must all be answered. Return the shares that differ unflagged, and that are flagged."""
        labels = (self._rng.random(queries) < differing).astype(int)
        requests = []
        for items in labels.reshape(-1, REQUEST_ITEMS, 1):
            by_id = {str(number): item for number, item in enumerate(items)}
            requests.append(asyncio.ensure_future(self.active.predict(by_id, 30.0)))
            await asyncio.sleep(REQUEST_GAP_S)

        replies = await asyncio.gather(*requests)
        answers = [answer for reply in replies for answer in reply if isinstance(answer, Answer)]
        assert len(answers) == queries
        await asyncio.sleep(2)

        is_flagged = np.array([answer.degraded for answer in answers])
        differs = labels != [answer.answer for answer in answers]
        return float((differs & ~is_flagged).mean()), float(is_flagged.mean())

    @property
    def audits(self) -> Audited:
        figures = self.active.totals.own_view().audits
        assert figures is not None
        return figures


def test_limit_holds_while_the_alert_fires_and_savings_return() -> None:
    async def story() -> None:
        service = Service()
        await service.send(2000, 0.0)
        await service.send(2000, 0.15)
        differing, flagged = await service.send(4000, 0.15)
        assert differing < LIMIT
        assert flagged == 0
        assert service.audits.verdict == "drift"
        assert 50 < service.audits.strictness < 100
        assert {"drift", "tightened"} <= {alert.kind for alert in service.active.totals.view().alerts}

        await service.send(3000, 0.0)
        assert service.audits.drift_since_s is None
        assert service.audits.strictness == 0

    run_virtually(story())


def test_small_budget_neither_hides_drift_nor_counts_as_drift() -> None:
    async def story() -> None:
        audits_per_s = 20  # The share asks for 100.
        usd_per_hour = 3600 * audits_per_s * usd_per_audit(PLAN)
        service = Service(audits=AUDITS.model_copy(update={"usd_per_hour": usd_per_hour}))
        await service.send(4000, 0.0)
        before = service.audits.observed
        await service.send(4000, 0.0)
        assert service.audits.observed - before == pytest.approx(22 * audits_per_s, rel=0.15)
        assert service.audits.strictness == 0

        await service.send(2000, 0.5)
        differing, _ = await service.send(4000, 0.5)
        assert differing < 1.2 * LIMIT

    run_virtually(story())


def test_reference_without_capacity_causes_flags_but_no_rejections() -> None:
    async def story() -> None:
        service = Service(plan_with(reference_s=0.05))
        assert await service.send(2000, 0.0) == (0, 0)

        await service.send(2000, 0.8)
        differing, flagged = await service.send(2000, 0.8)
        assert differing < LIMIT
        assert 0.3 < flagged < 0.8

    run_virtually(story())


@pytest.mark.parametrize(("utilization", "least", "most"), [(0.1, 0.95, 1.0), (1.0, 0.0, 0.65)])
def test_batches_of_audits_run_side_by_side_on_idle_replicas(utilization: float, least: float, most: float) -> None:
    # One replica can make half of these audits.
    plan = plan_with(reference_s=0.02)
    placements = tuple(placement.model_copy(update={"utilisation": utilization}) for placement in plan.placements)

    async def story() -> None:
        service = Service(plan.model_copy(update={"placements": placements}))
        assert await service.send(6000, 0.0) == (0, 0)
        assert least <= service.audits.observed / service.audits.chosen <= most
        await service.active.close()

    run_virtually(story())


def test_failed_audits_count_as_differing() -> None:
    async def story() -> None:
        service = Service()
        service.fails_on_differences = True
        await service.send(400, 1.0)
        assert await service.send(200, 1.0) == (0, 1)

    run_virtually(story())


@pytest.mark.parametrize("way", ["restart", "other node", "live"])
@pytest.mark.parametrize("is_retrained", [False, True])
def test_state_survives_unless_the_models_change(tmp_path: Path, way: str, is_retrained: bool) -> None:
    ledger = tmp_path if way == "restart" else None
    store = FolderStore(str(tmp_path)) if way == "other node" else None

    new_plan = plan_with(reference_s=0.0002)
    if is_retrained:
        members = tuple(member.model_copy(update={"sha256": "a" * 64}) for member in PLAN.pool.members)
        new_plan = new_plan.model_copy(update={"pool": PLAN.pool.model_copy(update={"members": members})})

    async def story() -> None:
        old = Service(ledger=ledger, store=store)
        await old.send(200, 1.0)
        assert old.audits.strictness > 0
        if way != "live":
            await old.active.close()

        new = Service(new_plan, ledger=ledger, store=store)
        if way == "live":
            old.active.hand_over(new.active.started_s, new.active)

        state = {"verdict", "drift_since_s", "strictness", "window_observed"}
        expected = Service().audits if is_retrained else old.audits
        assert new.audits.model_dump(include=state) == expected.model_dump(include=state)
        await new.active.close()

    run_virtually(story())


@pytest.mark.parametrize(
    ("original", "changed", "problem"),
    [
        (b"}}", b"", "is damaged"),
        (b'"unit":', b'"unit":-', "is damaged"),
        (b'"evidence":[', b'"evidence":[1,', "is damaged"),
        (b'"early":', b'"early":9', "is damaged"),
        (b'"version":1', b'"version":2', "newer release"),
    ],
)
def test_an_unreadable_state_is_reported_and_kept(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, original: bytes, changed: bytes, problem: str
) -> None:
    async def story() -> None:
        old = Service(store=FolderStore(str(tmp_path)))
        await old.send(40, 1.0)
        await old.active.close()

        (path,) = tmp_path.iterdir()
        assert coe.read(path).version == 1
        content = path.read_bytes().replace(original, changed)
        path.write_bytes(content)

        new = Service(store=FolderStore(str(tmp_path)))
        await new.send(40, 0.0)
        assert any(f"{path} " in alert.text and problem in alert.text for alert in new.active.totals.own_view().alerts)
        await new.active.close()
        assert path.read_bytes() == content

    with caplog.at_level(logging.WARNING, "coe.router"):
        run_virtually(story())
    assert problem in caplog.text


class LaterMember(Member):
    """A model in a release that has added a field."""

    later_field: int = 0


@pytest.mark.parametrize("member_class", [Member, LaterMember])
def test_the_alert_that_release_0_6_stored_is_restored(tmp_path: Path, member_class: type[Member]) -> None:
    shutil.copytree(STORED_STATE, tmp_path, dirs_exist_ok=True)
    members = tuple(member_class(**dict(member)) for member in PLAN.pool.members)
    plan = PLAN.model_copy(update={"pool": PLAN.pool.model_copy(update={"members": members})})

    async def story() -> None:
        audits = Service(plan, store=FolderStore(str(tmp_path))).audits
        assert audits.drift_since_s is not None
        assert audits.strictness > 0

    run_virtually(story())


def test_a_store_that_is_down_at_the_start_is_read_before_it_is_written(tmp_path: Path) -> None:
    class RestartingStore(FolderStore):
        is_down = True

        def load_drift_state(self, key: str) -> bytes | None:
            if self.is_down:
                raise TimeoutError
            return super().load_drift_state(key)

    shutil.copytree(STORED_STATE, tmp_path, dirs_exist_ok=True)
    store = RestartingStore(str(tmp_path))

    async def story() -> None:
        service = Service(store=store)
        service.active.start()
        assert service.audits.drift_since_s is None

        store.is_down = False
        while service.audits.drift_since_s is None:
            await asyncio.sleep(SAVE_INTERVAL_S)
            time.sleep(0.001)  # the store's thread does not follow the virtual clock
        await service.active.close()

    run_virtually(asyncio.wait_for(story(), 2000 * SAVE_INTERVAL_S))
