"""A background job that dies is noticed and restarted."""

import asyncio

import numpy as np
import pytest

from coe.ledger import read_ledger
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.tier import TierQueue
from coe.serving.active_plan import ActivePlan
from coe.serving.background_jobs import RECOVERY_S, RESTART_DELAY_S, BackgroundJob, JobSupervisor
from coe.serving.recorder import Recorder
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types.records import Answer
from tests.serving.active_plan_case import member, quick
from tests.support import report_case


class Flaky:
    """A job that crashes a number of times, and then finishes."""

    def __init__(self, crashes, after_s=0.0):
        self.starts = 0
        self._crashes = crashes
        self._after_s = after_s

    async def run(self):
        self.starts += 1
        await asyncio.sleep(self._after_s)
        if self.starts <= self._crashes:
            raise KeyError("bug")


@pytest.mark.parametrize(
    ("crashes", "after_s", "is_healthy"),
    [
        pytest.param(0, 0, True, id="finishes"),
        pytest.param(3, 0, True, id="recovers"),
        pytest.param(4, 0, False, id="keeps-crashing"),
        pytest.param(9, 2 * RECOVERY_S, True, id="crashes-rarely"),
    ],
)
def test_each_crash_is_logged_and_restarts_only_its_job(crashes, after_s, is_healthy, caplog):
    flaky = Flaky(crashes, after_s)
    steady = Flaky(0, after_s=RECOVERY_S)
    jobs = JobSupervisor([BackgroundJob("flaky", flaky.run), BackgroundJob("steady", steady.run)])

    async def run():
        jobs.start()
        jobs.start()
        await asyncio.sleep(100 * RECOVERY_S)

    run_virtually(run())

    assert (flaky.starts, steady.starts) == (crashes + 1, 1)
    assert [record.exc_info[0] for record in caplog.records] == [KeyError] * crashes
    assert jobs.failures() == ([] if is_healthy else ["the job 'flaky' has crashed: KeyError('bug')"])


@pytest.mark.parametrize("has_started", [False, True])
def test_a_stopped_job_never_starts_again(has_started):
    flaky = Flaky(crashes=9)
    jobs = JobSupervisor([BackgroundJob("flaky", flaky.run)])

    async def run():
        if has_started:
            jobs.start()
        await asyncio.sleep(RESTART_DELAY_S / 2)

        jobs.stop()
        jobs.start()
        await asyncio.sleep(RECOVERY_S)

    run_virtually(run())
    assert flaky.starts == int(has_started)


def test_a_job_that_something_else_cancels_is_a_failure():
    async def run():
        future = asyncio.Future()
        jobs = JobSupervisor([BackgroundJob("waiting", lambda: future)])
        jobs.start()

        future.cancel()
        await asyncio.sleep(1)
        return jobs.failures()

    assert run_virtually(run()) == ["the job 'waiting' was canceled"]


@pytest.mark.parametrize(
    ("owner", "method", "needs_new_router"), [(Recorder, "flush", False), (TierQueue, "_send_batch", True)]
)
def test_a_plan_answers_and_records_after_a_crash(owner, method, needs_new_router, tmp_path, monkeypatch):
    original = getattr(owner, method)
    calls = []

    def crash_once(self):
        calls.append(self)
        if len(calls) == 1:
            raise KeyError("bug")
        return original(self)

    monkeypatch.setattr(owner, method, crash_once)

    async def run():
        settings = RouterSettings(ledger_dir=str(tmp_path))
        clock = asyncio.get_running_loop().time
        active = ActivePlan(quick(report_case.plan()), ModelAccess(member), settings, clock=clock)

        await active.predict({"query": np.zeros(1)}, 20.0)
        await asyncio.sleep(5 * RESTART_DELAY_S)

        assert len(calls) > 1
        assert bool(active.jobs.failures()) == needs_new_router
        await active.close()

    run_virtually(run())
    assert [record.status for record in read_ledger(tmp_path).records if isinstance(record, Answer)] == ["ok"]
