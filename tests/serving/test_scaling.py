"""The scaling policies: ours against Ray Serve's own functions, and the part that Serve's controller runs."""

from __future__ import annotations

import asyncio
import copy
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import cloudpickle
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from ray.serve._private.common import DeploymentID, TimeStampedValue
from ray.serve.autoscaling_policy import (
    _apply_app_level_autoscaling_config,
    _apply_autoscaling_config,
    _apply_delay_logic,
    _apply_scaling_factors,
    replica_queue_length_autoscaling_policy,
)
from ray.serve.config import AutoscalingConfig, AutoscalingContext, AutoscalingPolicy

from coe.deploy.build import serve_config, write_folder
from coe.errors import InvalidInput
from coe.io.storage.files import read, to_yaml
from coe.router.scaling import (
    Bounds,
    ScalingDelay,
    replicas_by_ongoing_requests,
)
from coe.serving.app import CascadeArgs, build
from coe.serving.scaling_policy import ROUTER, member_options, rate, router_options
from coe.serving.transport import ConnectionPool
from coe.serving.work_report import WorkReport
from coe.types import Access, Scaling
from tests.support.fleet_case import SETUP, aws_plan

POLICY: Any = replica_queue_length_autoscaling_policy


def serves(scaling: Scaling) -> AutoscalingConfig:
    """The same in Serve's words."""
    return AutoscalingConfig(
        min_replicas=scaling.min_replicas,
        max_replicas=scaling.max_replicas or 100,
        target_ongoing_requests=scaling.target_ongoing_requests,
        upscale_delay_s=scaling.upscale_delay_s,
        downscale_delay_s=scaling.downscale_delay_s,
    )


def context(name: str, scaling: Scaling, running: int, **changes: Any) -> AutoscalingContext:
    fields: dict[str, Any] = {
        "deployment_id": DeploymentID(name, "coe"),
        "deployment_name": name,
        "app_name": "coe",
        "current_num_replicas": running,
        "target_num_replicas": running,
        "running_replicas": [],
        "total_num_requests": 0.0,
        "total_queued_requests": 0.0,
        "aggregated_metrics": {},
        "raw_metrics": {},
        "capacity_adjusted_min_replicas": scaling.min_replicas,
        "capacity_adjusted_max_replicas": scaling.max_replicas or 100,
        "policy_state": {},
        "last_scale_up_time": None,
        "last_scale_down_time": None,
        "current_time": 0.0,
        "config": serves(scaling),
    }
    return AutoscalingContext(**{**fields, **changes})


# --- Ours against Serve's ------------------------------------------------------------------------------------------------------


@given(
    running=st.integers(1, 200),
    ongoing=st.floats(0, 1000) | st.integers(0, 1000).map(float),
    target=st.sampled_from([0.5, 1.0, 1.5, 2.0, 3.0]),
    most=st.integers(1, 300),
)
def test_ongoing_wants_what_serves_default_policy_wants(running: int, ongoing: float, target: float, most: int) -> None:
    scaling = Scaling(policy="ongoing", target_ongoing_requests=target, max_replicas=most)
    asked = context("large", scaling, running, total_num_requests=ongoing)
    wanted, _ = POLICY(asked)
    serves_own = max(1, min(most, _apply_scaling_factors(wanted, running, asked.config)))
    assert replicas_by_ongoing_requests(running, ongoing, scaling, Bounds(1, most)) == serves_own


@given(
    steps=st.lists(st.tuples(st.floats(0.05, 20), st.integers(1, 5), st.integers(1, 5) | st.none()), max_size=40),
    up_s=st.sampled_from([0.0, 3.0, 30.0]),
    down_s=st.sampled_from([0.0, 5.0, 60.0]),
)
def test_patience_lets_through_what_serves_delays_let_through(
    steps: list[tuple[float, int, int | None]], up_s: float, down_s: float
) -> None:
    """Replicas may also change under the policy's hands, as when a node is lost."""
    scaling = Scaling(upscale_delay_s=up_s, downscale_delay_s=down_s)
    ours, state, now_s, current = ScalingDelay(scaling), dict[str, Any](), 0.0, 2
    for wait_s, wanted, lost_to in steps:
        now_s += wait_s
        current = lost_to or current
        expected, state = _apply_delay_logic(wanted, current, serves(scaling), state, now_s)
        assert ours.apply(now_s, current, wanted) == expected
        current = expected


@given(loads=st.lists(st.floats(0, 40), min_size=1, max_size=40), up=st.integers(0, 4), down=st.integers(0, 8))
def test_policy_and_patience_together_are_serves_autoscaler(loads: list[float], up: int, down: int) -> None:
    """Serve bounds what its delays let through, we bound before; nothing comes of it."""
    scaling = Scaling(policy="ongoing", min_replicas=2, max_replicas=12, upscale_delay_s=up, downscale_delay_s=down)
    serves_own, patience = _apply_autoscaling_config(POLICY), ScalingDelay(scaling)
    state: dict[str, Any] = {}
    current = theirs = 2
    with pytest.MonkeyPatch.context() as patch:
        for now_s, ongoing in enumerate(loads):
            patch.setattr("ray.serve.autoscaling_policy.time.time", lambda now_s=now_s: float(now_s))
            asked = context("large", scaling, theirs, total_num_requests=ongoing, policy_state=copy.copy(state))
            decided, state = serves_own(asked)
            theirs = max(2, min(12, math.ceil(decided)))
            current = patience.apply(
                float(now_s), current, replicas_by_ongoing_requests(current, ongoing, scaling, Bounds(2, 12))
            )
            assert current == theirs


def test_at_serves_default_target_two_calls_per_replica_never_ask_for_more() -> None:
    """The router sends a replica no more than two."""
    most = 2.0 * 3
    assert (
        replicas_by_ongoing_requests(3, most, Scaling(policy="ongoing", target_ongoing_requests=2.0), Bounds(1, 9)) == 3
    )
    assert replicas_by_ongoing_requests(3, most, Scaling(policy="ongoing"), Bounds(1, 9)) == 6


# --- Reach ----------------------------------------------------------------------------------------------------------------------


def rising(values: list[float], started: float = 100.0) -> list[TimeStampedValue]:
    """A value a second."""
    return [TimeStampedValue(started + t, value) for t, value in enumerate(values)]


def test_rates_of_routers_add_up_and_one_that_has_just_started_says_nothing() -> None:
    assert rate([]) is None
    assert rate([rising([7.0])]) is None
    assert rate([rising([7, 9, 11]), rising([0, 3, 6, 9], started=300.0), rising([5])]) == pytest.approx(5.0)


def reported(plan, work_per_s, routers=("r",), cpu_share=0.0):
    """Return Serve's series of 20 reports by routers that each see this much work for the last placement."""
    report = WorkReport(Scaling())
    readings = []
    for second in range(20):
        report.add({plan.placements[-1].deployment: work_per_s}, second)
        readings.append(report.for_serve(plan, cpu_share * second))
    return {
        name: {router: rising([reading[name] for reading in readings]) for router in routers} for name in readings[0]
    }


class Controller:
    """Runs the policies of the last placement and the routers as Ray Serve does, each from its own pickle."""

    def __init__(self, plan, scaling, replicas=1, prefix=""):
        self.prefix = prefix
        self.large = plan.placements[-1].deployment
        self.scaling = scaling
        self.configs = {
            ROUTER: router_options(plan, scaling, 9)["autoscaling_config"],
            self.large: member_options(plan, plan.placements[-1], scaling)["autoscaling_config"],
        }
        self.policies = {
            name: _apply_autoscaling_config(cloudpickle.loads(config.policy.get_serialized_policy_def()))
            for name, config in self.configs.items()
        }
        self.replicas = {ROUTER: 1, self.large: replicas}
        self.states = {name: {} for name in self.configs}

    def context(self, name, now_s, metrics):
        config = self.configs[name]
        return context(
            self.prefix + name,
            self.scaling,
            self.replicas[name],
            config=config,
            capacity_adjusted_min_replicas=config.min_replicas,
            capacity_adjusted_max_replicas=config.max_replicas,
            raw_metrics=metrics if name == ROUTER else {},
            policy_state=self.states[name],
            current_time=now_s,
        )

    def decide(self, now_s, metrics):
        for name, policy in self.policies.items():
            self.replicas[name], self.states[name] = policy(self.context(name, now_s, metrics))
        return self.replicas[self.large]


AT_ONCE = Scaling(max_replicas=100, upscale_delay_s=0.0, downscale_delay_s=0.0)


def test_a_models_policy_acts_on_the_work_of_all_routers():
    plan = aws_plan()
    assert Controller(plan, AT_ONCE).decide(0.0, reported(plan, 2.0)) == 4
    assert Controller(plan, AT_ONCE).decide(0.0, reported(plan, 2.0, routers="ab")) == 7


def test_two_cascades_of_one_application_scale_by_their_own_work():
    plan = aws_plan()
    first, second = Controller(plan, AT_ONCE), Controller(plan, AT_ONCE, prefix="spam~")

    assert first.decide(0.0, reported(plan, 2.0)) == 4
    assert second.decide(0.0, reported(plan, 4.0)) == 7
    assert first.policies[first.large](first.context(first.large, 1.0, {}))[0] == 4


def test_serve_adds_no_delays_to_those_of_the_policy():
    plan = aws_plan()
    controller = Controller(plan, Scaling(max_replicas=100))
    busy = reported(plan, 3.0)
    calm = reported(plan, 0.1)

    steps = [(0.0, busy), (29.0, busy), (30.0, busy), (1829.0, calm), (1830.0, calm)]
    assert [controller.decide(now_s, metrics) for now_s, metrics in steps] == [1, 1, 5, 5, 1]


def test_replicas_stay_while_no_router_reports():
    assert Controller(aws_plan(), AT_ONCE, replicas=3).decide(0.0, {}) == 3


def test_the_application_policy_in_a_stored_serve_yaml_scales_the_models():
    plan = aws_plan()
    controller = Controller(plan, AT_ONCE)
    pickled = AutoscalingPolicy(policy_function="coe.serving.scaling_policy:reach").get_serialized_policy_def()
    contexts = [controller.context(name, 0.0, reported(plan, 2.0)) for name in controller.configs]

    replicas, _ = _apply_app_level_autoscaling_config(cloudpickle.loads(pickled))(
        {c.deployment_id: c for c in contexts}
    )
    assert replicas[DeploymentID(controller.large, "coe")] == 4


@pytest.mark.parametrize("policy", ["reach", "ongoing"])
@pytest.mark.parametrize(("cpu_share", "expected"), [(0.2, 1), (0.55, 2), (1.0, 4)])
def test_routers_follow_their_cpu_time(policy, cpu_share, expected):
    plan = aws_plan()
    controller = Controller(plan, AT_ONCE.model_copy(update={"policy": policy}))
    controller.decide(0.0, reported(plan, 0.0, routers="ab", cpu_share=cpu_share))
    assert controller.replicas[ROUTER] == expected


def test_a_model_at_its_ceiling_raises_an_alert_until_the_load_falls(caplog):
    plan = aws_plan()
    large = plan.placements[-1].deployment
    report = WorkReport(Scaling())

    def alerts_after(seconds, work_per_s):
        for second in seconds:
            report.add({large: work_per_s}, second)
            report.check_ceilings(plan, routers=2)
        return report.ceiling_alerts

    (alert,) = alerts_after(range(60), 1.4)
    assert alert.startswith(f"{large} needs 5 replicas for the current load, but its maximum is 2.")
    assert len(caplog.records) == 1
    assert alerts_after(range(60, 120), 0.5) == []


# --- The router follows --------------------------------------------------------------------------------------------------------


def test_the_router_hears_of_changes_only_and_outlives_a_controller() -> None:
    told: list[tuple[str, int]] = []
    answers: list[Mapping[str, str] | None] = [
        {},
        {"a": "x", "b": "yz"},
        {"a": "y", "b": "xz"},
        None,
        {"a": "xyz", "b": ""},
    ]

    def running() -> Mapping[str, str]:
        if not answers:
            raise asyncio.CancelledError
        answer = answers.pop(0)
        if answer is None:
            raise ConnectionError("the controller restarts")
        return answer

    async def followed() -> None:
        pool = ConnectionPool([], running, None, None, every_s=0.0)
        watch = asyncio.create_task(pool.watch_replica_counts(lambda *count: told.append(count)))
        with pytest.raises(asyncio.CancelledError):
            await pool.maintain_connections()

        watch.cancel()
        await asyncio.wait([watch])
        pool.set_running({"a": ""})

    asyncio.run(followed())
    assert told == [("a", 1), ("b", 2), ("a", 3), ("b", 0)]


# --- Options and files ----------------------------------------------------------------------------------------------------------


def test_an_update_does_not_reset_the_replicas():
    """Serve returns to `initial_replicas` whenever a deployment changes."""
    plan = aws_plan()
    assert member_options(plan, plan.placements[-1], None) == {"num_replicas": 2}
    assert member_options(plan, plan.placements[-1], Scaling())["autoscaling_config"].initial_replicas is None


def test_scaling_is_a_file_and_a_part_of_a_scenario(tmp_path: Any) -> None:
    (tmp_path / "scaling.yaml").write_text("kind: scaling\nversion: 1\npolicy: ongoing\n")
    assert read(tmp_path / "scaling.yaml", Scaling) == Scaling(policy="ongoing")
    assert Scaling.model_validate(Scaling(max_replicas=3).model_dump()) == Scaling(max_replicas=3)
    for wrong, told in (
        ({"min_replicas": 5, "max_replicas": 2}, "at least min_replicas"),
        ({"look_back_s": 1.0}, "longer than"),
    ):
        (tmp_path / "scaling.yaml").write_text(to_yaml({"kind": "scaling", "version": 1, **wrong}))
        with pytest.raises(InvalidInput, match=told):
            read(tmp_path / "scaling.yaml", Scaling)


@pytest.mark.slow
def test_scaling_is_in_every_file_that_deploys(tmp_path: Path) -> None:
    config = serve_config(aws_plan(), ledger_dir=None, scaling=Scaling(max_replicas=3), access=Access(anyone=True))
    write_folder(aws_plan(), config, tmp_path, SETUP)
    (application,) = yaml.safe_load((tmp_path / "serve.yaml").read_text())["applications"]
    assert CascadeArgs.model_validate(application["args"]).scaling == Scaling(max_replicas=3)
    service = yaml.safe_load((tmp_path / "rayservice.yaml").read_text())
    assert yaml.safe_load(service["spec"]["serveConfigV2"])["applications"][0]["args"]["scaling"]["max_replicas"] == 3


def test_the_application_scales_members_and_has_the_router_report() -> None:
    plan = aws_plan()
    for scaling, routers in ((Scaling(), True), (Scaling(policy="ongoing"), False)):
        router = build(CascadeArgs(plan=plan, scaling=scaling))._bound_deployment
        assert (router._deployment_config.autoscaling_config is not None) == routers
        for handle in router.init_args[2].values():
            configured = handle._bound_deployment._deployment_config.autoscaling_config
            assert (configured.min_replicas, configured.max_replicas) in {(1, 1), (1, 2)}
