"""Inject faults into a local cluster under steady load, and check every answer.

The service has two routers, models that replay a table, and a plan that survives the loss of a node. Latency and
recovery time depend on the machine, so they are printed (`pytest -s`) but not checked.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from coe.serving.cluster import local_cluster
from coe.serving.cluster.labels import SERVE_ENV
from coe.types import Plan
from tests.faults.client import RATE_PER_S, Outcome, Served, inject, warm_up
from tests.faults.cluster import DELAY_S, DOUBLE, LAST, LINKED, MEMBERS, ROOMY, SINGLE, World, running
from tests.faults.members import SLOW_S
from tests.faults.slow_link import NoLink

pytestmark = pytest.mark.serving

Fault = Callable[[World], None]
MAX_FAILED = 0.01
"""The share of queries that may fail during a fault that the service should hide."""


@pytest.fixture(scope="class")
def world(request: pytest.FixtureRequest) -> Iterator[World]:
    """A cluster with the test class's `setting`, which the tests of that class use in turn."""
    os.environ.update(SERVE_ENV)  # Serve reads these when it is imported.
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    try:
        with running(request.cls.setting, RATE_PER_S) as world:
            warm_up(world.target)
            yield world
    except NoLink as reason:
        pytest.skip(f"needs a network namespace: {reason}")


def survive(world: World, fault: Fault) -> Outcome:
    """Inject a fault, and check that no answer is wrong and that the service answers again afterward."""
    outcome = inject(world.target, partial(fault, world))
    assert outcome.wrong == 0
    assert outcome.failed_after == 0
    return outcome


def assert_hidden(outcome: Outcome) -> None:
    """Check that the clients got their answers, and that the ledger has all of them."""
    assert outcome.failed.total() <= MAX_FAILED * outcome.queries
    assert outcome.unrecorded == 0


# --- Faults ---


def _kill(world: World, name: str) -> None:
    """SIGKILL to one process whose title holds `name`, of this cluster alone."""
    for pid in local_cluster.processes(world.state):
        try:
            title = (Path("/proc") / str(pid) / "cmdline").read_bytes().decode(errors="replace")
        except OSError:
            continue
        if name in title:
            os.kill(pid, signal.SIGKILL)
            return
    raise RuntimeError(f"no process of the cluster is called {name}")


def _kill_member(world: World) -> None:
    _kill(world, f"ServeReplica:coe:{world.plan.placements[0].deployment}")


def _kill_many(world: World) -> None:
    """One replica of every first-tier member, a second apart."""
    for member in MEMBERS:
        _kill(world, f"ServeReplica:coe:{next(p.deployment for p in world.plan.placements if p.member == member)}")
        time.sleep(1.0)


def _kill_router(world: World) -> None:
    _kill(world, "ServeReplica:coe:router")


def _lose_node(world: World) -> None:
    """Everything that a node with members runs, raylet first."""
    leader = next(n.pid for n in world.state.nodes if n.node_type == world.busiest)
    os.killpg(leader, signal.SIGKILL)


def _do_harm(member: str, harm: str, seconds: float) -> Fault:
    def fault(world: World) -> None:
        world.harm.write_text(f"{member} {harm}\n")
        time.sleep(seconds)
        world.harm.unlink()

    return fault


def _change_threshold(world: World) -> None:
    """Two votes of three instead of three, without a restart."""
    from coe.deploy.build import serve_config
    from tests.support.config_case import with_router_plan

    eager = _eager(world.plan)
    world.target.served.append(Served(eager, world.table))
    deployed = serve_config(world.plan, ledger_dir=str(world.folder / "ledger"), port=world.port)
    world.deploy(with_router_plan(deployed, eager))
    world.settle()


def _deploy_anew(world: World) -> None:
    """Smaller batches: other deployments, which Serve replaces one after the other. Over when all of them run."""
    from coe.deploy.build import serve_config

    smaller = world.plan.model_copy(
        update={"placements": tuple(p.model_copy(update={"batch_size": 2}) for p in world.plan.placements)}
    )
    world.target.served.append(Served(smaller, world.table))
    config = serve_config(smaller, ledger_dir=str(world.folder / "ledger"), port=world.port)
    if world.setting.has_room:
        surging = [{"name": p.deployment, "max_surge_percent": 100} for p in smaller.placements]
        config["applications"][0]["deployments"] = surging
    world.deploy(config)
    world.settle()


def _eager(of: Plan) -> Plan:
    tier = of.cascade.tiers[0].model_copy(update={"quorum": 2})
    return of.model_copy(update={"cascade": of.cascade.model_copy(update={"tiers": (tier, *of.cascade.tiers[1:])})})


def _slow_link(delay_s: float, seconds: float, *, is_cut: bool = False) -> Fault:
    """The link takes so much longer each way, or nothing arrives."""

    def fault(world: World) -> None:
        assert world.link is not None
        world.link.set(delay_s=DELAY_S + delay_s, is_cut=is_cut)
        time.sleep(seconds)
        world.link.set(delay_s=DELAY_S)

    return fault


def _then_settle(fault: Fault) -> Fault:
    """Extend a fault until Serve has replaced the lost replicas, so that the next test starts with all of them."""

    def extended(world: World) -> None:
        fault(world)
        time.sleep(3.0)  # Serve must notice the loss first.
        world.settle()

    return extended


# --- Tests ---


class TestModelFaults:
    setting = SINGLE

    def test_without_a_fault_no_query_is_lost(self, world: World) -> None:
        assert_hidden(survive(world, lambda _: None))

    @pytest.mark.parametrize(("member", "harm"), [("one", "hang"), ("two", "shape"), ("three", "nan")])
    def test_faulty_model_causes_no_wrong_answer(self, world: World, member: str, harm: str) -> None:
        outcome = survive(world, _do_harm(member, harm, 8.0))
        assert outcome.rerouted > 0
        assert outcome.unrecorded == 0

    def test_slow_last_model_causes_no_wrong_answer(self, world: World) -> None:
        outcome = survive(world, _do_harm(LAST, "slow", 8.0))
        assert outcome.p99_s > SLOW_S
        assert outcome.unrecorded == 0

    def test_live_threshold_change_loses_no_query(self, world: World) -> None:
        assert_hidden(survive(world, _change_threshold))

    def test_redeployment_causes_no_wrong_answer(self, world: World) -> None:
        assert survive(world, _deploy_anew).unrecorded == 0


class TestLostProcesses:
    setting = SINGLE

    def test_killed_replica_loses_no_query(self, world: World) -> None:
        assert_hidden(survive(world, _then_settle(_kill_member)))

    def test_three_killed_replicas_cause_no_wrong_answer(self, world: World) -> None:
        assert survive(world, _then_settle(_kill_many)).unrecorded == 0

    def test_killed_router_loses_only_its_unflushed_records(self, world: World) -> None:
        outcome = survive(world, _then_settle(_kill_router))
        assert outcome.failed.total() <= RATE_PER_S
        assert outcome.unrecorded <= RATE_PER_S

    def test_service_survives_a_lost_node(self, world: World) -> None:
        assert survive(world, _lose_node).unrecorded <= RATE_PER_S  # The node may hold a router.


class TestSpareCapacity:
    setting = ROOMY

    def test_redeployment_loses_no_query(self, world: World) -> None:
        assert_hidden(survive(world, _deploy_anew))


class TestTwoReplicas:
    setting = DOUBLE

    def test_redeployment_loses_no_query(self, world: World) -> None:
        assert_hidden(survive(world, _deploy_anew))


class TestNodeBehindLink:
    setting = LINKED

    @pytest.mark.parametrize("delay_s", [0.05, 2.0])
    def test_slow_link_causes_no_wrong_answer(self, world: World, delay_s: float) -> None:
        assert survive(world, _slow_link(delay_s, 8.0)).unrecorded == 0

    def test_cut_link_causes_no_wrong_answer(self, world: World) -> None:
        assert survive(world, _slow_link(0.0, 8.0, is_cut=True)).unrecorded == 0
