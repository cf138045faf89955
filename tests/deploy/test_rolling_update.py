"""From one version of a service to the next: what restarts, in which order, and what answers meanwhile."""

from __future__ import annotations

import math
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import yaml
from ray.serve._private.build_app import BuiltApplication

import coe
from coe.deploy import rolling_update, step_watch
from coe.deploy.build import serve_config
from coe.deploy.manifests.kuberay import ray_service
from coe.deploy.rolling_update import has_surge, replaces_replicas, without_room
from coe.deploy.room import Room
from coe.errors import Unavailable
from coe.gateway.config import GatewayConfig, serve_entry
from coe.gateway.project.config import gateway_config
from coe.serving.cluster import capabilities, versions
from coe.serving.cluster.applications import built
from coe.serving.cluster.autoscaler import AutoscalerState
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.node_groups import ClusterSetup
from coe.serving.cluster.nodes import HEAD, Node
from coe.serving.cluster.private_api import autoscaling_config
from coe.serving.scaling_policy import ROUTER
from coe.types import Access, Plan, Scaling
from tests.project.gateway_case import project
from tests.support.fleet_case import aws_plan
from tests.support.service.rollout_model import UNITS, RayModel, UpdateHangs
from tests.support.service.update_outcomes import simulate
from tests.support.service.update_pairs import drawn_pair

pytestmark = pytest.mark.slow

PLAN = aws_plan()
NAMES = [p.deployment for p in PLAN.placements]
VOTER, LARGE = NAMES[0], NAMES[-1]
SMALL, OTHER = "small@g5.xlarge", "other@g5.xlarge"


def version(plan: Plan = PLAN, changed: tuple[str, ...] = (), **settings: Any) -> BuiltApplication:
    """The plan as an application; `changed` deployments have other code."""
    config = serve_config(plan, ledger_dir=None, **settings)
    names = [ROUTER, *(p.deployment for p in plan.placements)]
    config["applications"][0]["args"]["code"] = {name: f"file:///{name in changed}.zip" for name in names}
    return built(config)


def busier() -> Plan:
    """Another load, with other batches."""
    placements = tuple(p.model_copy(update={"batch_size": p.batch_size + 1}) for p in PLAN.placements)
    workload = PLAN.workload.model_copy(update={"rate_per_s": 2 * PLAN.workload.rate_per_s})
    return PLAN.model_copy(update={"placements": placements, "workload": workload})


def with_large_on(node_type, replicas):
    """Return the plan with its large model on an instance type, and the name of that deployment."""
    large = PLAN.placements[-1].model_copy(update={"node_type": node_type, "replicas": replicas})
    return PLAN.model_copy(update={"placements": (*PLAN.placements[:-1], large)}), large.deployment


def on_a10g(changed=(), scaling=None, **replicas_and_shares):
    """Return an application whose models all run on the large model's instance type."""
    placements = tuple(
        PLAN.placements[-1].model_copy(update={"member": name, "replicas": replicas, "share": share})
        for name, (replicas, share) in replicas_and_shares.items()
    )
    return version(PLAN.model_copy(update={"placements": placements}), changed, scaling=scaling)


def nodes(t4=1, a10g=2, routers=1, gpus=1):
    """Return a cluster. By default it has the nodes of `PLAN`, with room for one more voter."""
    counts = {"m7i.xlarge": routers, "g4dn.xlarge": t4, "g5.xlarge": a10g}
    return [
        Node(
            f"{name}-{n}",
            "",
            {NODE_TYPE_LABEL: name},
            {"CPU": 4} | ({HEAD: 1} if name == "m7i.xlarge" else {"GPU": gpus}),
        )
        for name, count in counts.items()
        for n in range(count)
    ]


def running(application, **counts):
    return RayModel(nodes(**counts)).start(application)


def restarted(ray, after):
    """Update, and return the deployments that each step starts again; one that is removed has a minus."""
    applications = [ray.steps[-1], *ray.update(after).steps]
    assert applications[-1] is after

    versions = [{d.name: (d._version, d.ray_actor_options) for d in step.deployments} for step in applications]
    return [
        {name for name in new if old.get(name) != new[name]} | {f"-{name}" for name in old.keys() - new.keys()}
        for old, new in pairwise(versions)
    ]


def in_each_step(ray, name):
    return [d for step in ray.steps for d in step.deployments if d.name == name]


def has_new_plan(ray):
    routers = in_each_step(ray, ROUTER)
    return [router.user_config == routers[-1].user_config for router in routers]


def stops(ray):
    return [note for note in ray.notes if "stopping" in note]


# --- Models ---


def test_another_load_restarts_nothing():
    ray = running(version())

    assert restarted(ray, version(busier())) == [set()]
    assert ray.notes == []


def test_a_ray_without_surge_restarts_one_model_at_a_time_and_announces_it(monkeypatch):
    monkeypatch.setitem(vars(capabilities.SURGE), "is_available", False)
    ray = running(version(), t4=2, a10g=4)

    steps = restarted(ray, version(changed=(VOTER, LARGE, ROUTER)))

    assert steps == [{LARGE}, {VOTER}, {ROUTER}, set()]
    assert [note.split()[0] for note in ray.notes] == ["restarting"] * 3
    assert (ray.fewest[LARGE], ray.fewest[VOTER]) == (1, 0)


def test_without_room_models_restart_one_after_the_other_and_the_router_not_at_all():
    ray = running(version())
    ray.used["g4dn.xlarge-0"].update({"GPU": UNITS // 4, 0: UNITS // 4})  # another job
    ray.loading_s = {"middle": 12.3}

    assert restarted(ray, version(busier(), changed=NAMES)) == [{LARGE}, *({name} for name in NAMES[:3]), set()]
    assert has_new_plan(ray) == [False] * 4 + [True]
    assert ray.fewest[LARGE] == 1
    assert "middle is unavailable for about 12 s" in stops(ray)[2]
    assert ray.now_s() < step_watch.SETUP_S


@pytest.mark.parametrize(("t4", "sizes"), [(1, [1, 1, 1, 0]), (2, [3, 0])])
def test_models_start_together_if_they_have_room_and_else_take_turns_in_it(t4, sizes):
    ray = running(version(), t4=t4)

    assert list(map(len, restarted(ray, version(changed=NAMES[:3])))) == sizes
    assert all(ray.fewest.values())
    assert "without downtime" in ray.notes[0]


@pytest.mark.parametrize(("surge_percent", "share", "gpus"), [(100, 0.875, 3), (0, 0.5, 2)])
@pytest.mark.parametrize("at_once", [False, True])
def test_an_update_that_hangs_in_ray_serve_is_completed(surge_percent, share, gpus, at_once):
    ray = running(on_a10g(large=(2, 0.75)), a10g=gpus)
    after = on_a10g(large=(3, share))
    ray.submit(replace(after, deployments=[d.options(max_surge_percent=surge_percent) for d in after.deployments]))
    with pytest.raises(UpdateHangs):
        ray.wait()

    assert ray.update(after, at_once=at_once).fewest[LARGE] == gpus - 1


@pytest.mark.parametrize(("gpus", "n_stops"), [(3, 2), (4, 0)])
def test_a_model_that_grows_and_changes_keeps_its_former_number_of_replicas(gpus, n_stops):
    ray = running(on_a10g(large=(2, 0.75)), a10g=gpus).update(on_a10g(large=(3, 0.875)))

    assert ray.fewest[LARGE] == 2
    assert ["needs 0.875 GPU" in note for note in stops(ray)] == [True] * n_stops
    assert ("without downtime" in ray.notes[0]) == (not n_stops)


def test_a_changed_model_borrows_the_node_that_another_will_grow_into():
    ray = running(on_a10g(large=(1, 1), small=(1, 0.75)), a10g=3)

    assert stops(ray.update(on_a10g([SMALL], large=(2, 1), small=(1, 0.75)))) == []


@pytest.mark.parametrize(("small_share", "has_room"), [(0.625, False), (0.25, True)])
def test_a_new_replica_starts_beside_the_old_one_only_if_one_gpu_has_room(small_share, has_room):
    models = {"large": (1, 0.625), "small": (1, small_share)}
    ray = running(on_a10g(**models), a10g=1, gpus=2).update(on_a10g([LARGE], **models))

    assert ray.fewest == {ROUTER: 1, SMALL: 1, LARGE: has_room}


@pytest.mark.parametrize("small", [{}, {"small": (1, 1)}], ids=["removed", "shrunk"])
def test_replicas_that_leave_go_on_until_the_router_has_left_them(small):
    ray = running(on_a10g(large=(1, 1), small=(2, 1)), a10g=3).update(on_a10g(large=(1, 1), **small))

    assert has_new_plan(ray) == [True, True]
    assert in_each_step(ray, SMALL)[0].num_replicas == 2


def test_a_new_model_takes_the_place_of_a_removed_one_replica_by_replica():
    ray = running(on_a10g(large=(1, 1), small=(4, 1)), a10g=5)
    unchanged = ray.serving(LARGE), ray.serving(ROUTER)
    ray.update(on_a10g(large=(1, 1), other=(4, 1)))

    assert (ray.fewest[SMALL], ray.fewest[OTHER]) == (2, 2), "the router switches halfway"
    assert (ray.serving(LARGE), ray.serving(ROUTER)) == unchanged


def test_the_router_leaves_a_removed_model_early_if_that_spares_a_changed_one():
    ray = running(on_a10g(large=(1, 0.75), small=(1, 0.75)), a10g=3).update(on_a10g(large=(2, 0.875), other=(1, 0.75)))

    assert all(ray.fewest.values())


@pytest.mark.parametrize("has_packing", [True, False])
def test_scattered_replicas_of_an_unchanged_model_stop_only_if_the_router_does_not_move_them(has_packing, monkeypatch):
    if not has_packing:
        monkeypatch.setattr(RayModel, "_repack", lambda _: None)
    ray = running(on_a10g(large=(2, 0.75), small=(2, 0.25))).update(on_a10g(large=(1, 1), small=(2, 0.25)))

    assert ray.fewest[SMALL] == 1 + has_packing


def test_a_slow_download_stops_no_replica():
    ray = running(version(), a10g=3)
    ray.pause(step_watch.SETUP_S)
    ray.setup_s = 0.9 * step_watch.SETUP_S

    assert stops(ray.update(version(changed=[LARGE]))) == []


def test_old_replicas_stop_if_another_job_takes_the_room_during_the_update():
    class Contested(RayModel):
        def submit(self, application):
            if len(self.nodes) > len(nodes()):
                self.used["g5.xlarge-2"]["GPU"] = UNITS
            super().submit(application)

    ray = Contested(nodes()).start(version())
    ray.nodes = nodes(a10g=3)

    assert ray.update(version(changed=[LARGE])).fewest[LARGE] == 1


def test_no_other_model_stops_for_a_plan_that_lacks_nodes():
    ray = running(on_a10g(large=(1, 1), small=(1, 0.5)))
    with pytest.raises(UpdateHangs):
        ray.update(on_a10g(large=(2, 1), small=(1, 0.5)))

    assert all(ray.fewest.values())
    assert "no room on g5.xlarge for a new replica of large" in ray.notes[-1]


@pytest.mark.parametrize("name", [LARGE, ROUTER])
def test_a_broken_version_costs_one_replica_at_most_and_does_not_block_the_next_update(name):
    ray = running(version())
    broken = version(changed=[name])
    ray.broken = {d._version for d in broken.deployments if d.name == name}
    with pytest.raises(Unavailable):
        ray.update(broken)

    assert all(ray.fewest.values())
    assert all(ray.update(version(changed=[VOTER])).fewest.values())


def test_a_config_file_that_only_adds_replicas_takes_the_steps_too():
    one, two = (on_a10g(large=(count, 1)).deployments for count in (1, 2))

    assert replaces_replicas(one, two)
    assert not replaces_replicas(two, two)


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(8, 200))])
def test_a_drawn_update_ends_on_exactly_the_planned_nodes(seed):
    outcome = simulate(drawn_pair(seed), seed)

    assert not outcome.hangs
    assert ROUTER not in outcome.unavailable
    assert not outcome.unavailable & outcome.disturbed


# --- Routers and gateways ---


def test_the_only_router_is_followed_by_one_that_starts_beside_it_without_a_claim_on_the_full_machine():
    ray = running(version())
    after = version(changed=[VOTER], access=Access(access_log=True))
    assert restarted(ray, after) == [{VOTER}, {ROUTER}, {ROUTER}, set()]

    routers = in_each_step(ray, ROUTER)
    assert [router.ray_actor_options["num_cpus"] > 0 for router in routers] == [True, False, True, True]
    assert list(map(has_surge, routers)) == [False, True, True, False]
    assert ray.fewest[ROUTER] == 1
    assert "without downtime: router" in ray.notes[-1]


def test_one_of_two_routers_with_other_settings_answers_while_the_other_restarts():
    pair = PLAN.model_copy(update={"router": PLAN.router.model_copy(update={"replicas": 2})})
    ray = running(version(pair), routers=2)
    assert restarted(ray, version(pair, changed=[VOTER], access=Access(access_log=True))) == [{VOTER}, {ROUTER}, set()]

    queues = [router.max_queued_requests for router in in_each_step(ray, ROUTER)]
    assert queues == [-1, 1, -1], "while none runs, queries are refused at once"
    assert ray.fewest[ROUTER] == 1
    assert not any("503" in note for note in ray.notes)


def test_a_router_gives_up_the_cpu_that_a_model_grows_into():
    def on_cpus(replicas):
        application = on_a10g(large=(replicas, 1))
        cpus = {LARGE: 1, ROUTER: 4 - replicas}
        deployments = [d.options(ray_actor_options={"num_cpus": cpus[d.name]}) for d in application.deployments]
        return replace(application, deployments=deployments)

    assert running(on_cpus(3), t4=0, a10g=0).update(on_cpus(4)).fewest == {LARGE: 3, ROUTER: 1}


def test_other_code_of_the_same_version_restarts_the_router_and_the_models(monkeypatch):
    ray = running(version())
    monkeypatch.setattr(versions, "release_id", lambda: f"{coe.__version__}+000000000000")
    assert set().union(*restarted(ray, version())) == {ROUTER, *NAMES}


def test_a_gateway_is_never_there_twice(tmp_path: Path) -> None:
    """It holds the state of its routes. So an old one ends first, even where there is room."""
    config = gateway_config(project(tmp_path, "http://127.0.0.1:9"))

    def gateway(config: GatewayConfig, release: str = "1") -> BuiltApplication:
        entry = {**serve_entry(config), "runtime_env": {"env_vars": {"COE_RELEASE": release}}}
        return built({"applications": [entry]})

    ray = running(gateway(config))
    other = config.model_copy(update={"routes": {"new": config.routes["gpt-4o"]}})
    assert restarted(ray, gateway(other)) == [set()]
    assert restarted(ray, gateway(config, "2")) == [{"gateway"}, set()]
    assert not any(map(has_surge, in_each_step(ray, "gateway")))
    assert "restarting the gateway" in ray.notes[0]


# --- First deployments ---


def test_packages_in_ray_are_in_use_even_where_the_only_replica_that_needs_one_dies() -> None:
    config = serve_config(PLAN, ledger_dir=None, code={ROUTER: "gcs://router.zip", NAMES[0]: "gcs://model.zip"})
    (keeper,) = (d for d in built(config).deployments if d.name == "packages")
    assert keeper.ray_actor_options["runtime_env"]["py_modules"] == ["gcs://model.zip", "gcs://router.zip"]


def test_machines_that_others_use_are_named():
    room = Room.of(nodes())

    def lacking(**reserved):
        return without_room(version(), room.with_other_jobs(dict.fromkeys(room.spaces, reserved)))

    assert lacking() == {}
    assert lacking(GPU=1) == {p.member: p.node_type for p in PLAN.placements}
    assert lacking(CPU=1) == {"router": PLAN.router.node_type}


@pytest.mark.parametrize(
    ("gpus", "cause", "proposes_fleet"), [(1, "in use by other applications", True), (0, "too few resources", False)]
)
def test_a_new_application_without_room_is_told_of_fleets_if_others_use_it(monkeypatch, gpus, cause, proposes_fleet):
    ray = RayModel(nodes(gpus=gpus))
    ray.used["g5.xlarge-0"]["GPU"] = gpus * UNITS  # another application
    monkeypatch.setattr(rolling_update, "applications", dict)
    monkeypatch.setattr(rolling_update, "LiveCluster", lambda *_: ray)
    monkeypatch.setattr(rolling_update, "send", ray.submit)

    with pytest.raises(Unavailable, match=rf"{cause}: no capacity for .* on g5\.xlarge") as raised:
        rolling_update.roll_out(version(), ray.wait, ray.notes.append)

    assert ("list their folders under `projects:`" in str(raised.value)) == proposes_fleet
    assert not ray.steps


@pytest.mark.parametrize("policy", ["reach", "ongoing"])
@pytest.mark.parametrize(("ceiling", "expected"), [(9, 6), (4, 4)])
def test_a_new_kuberay_cluster_starts_with_the_planned_replicas(policy, ceiling, expected):
    plan, name = with_large_on("g5.xlarge", 6)
    nodes = tuple(n.model_copy(update={"count": 6}) if n.node_type == "g5.xlarge" else n for n in plan.nodes)
    plan = plan.model_copy(update={"nodes": nodes})
    scaling = Scaling(policy=policy, max_replicas=ceiling)
    config = serve_config(plan, ledger_dir=None, scaling=scaling, access=Access(anyone=True))

    spec = ray_service(plan, config, ClusterSetup("2.60.0", "py311", built_image="shop:1", scaling=scaling))["spec"]
    (large,) = (d for d in built(yaml.safe_load(spec["serveConfigV2"])).deployments if d.name == name)
    (group,) = (g for g in spec["rayClusterConfig"]["workerGroupSpecs"] if "g5.xlarge" in g["labels"].values())

    assert (autoscaling_config(large).min_replicas, autoscaling_config(large).initial_replicas) == (1, expected)
    assert (group["minReplicas"], group["replicas"]) == (1, 6)


# --- Autoscaling ---


class Growing(RayModel):
    """Gets another A10G at `arrival_s`. Until `refuses_until_s`, the autoscaler refuses some requests for one."""

    def __init__(self, a10g, arrival_s=math.inf, refused=0, refuses_until_s=math.inf):
        super().__init__(nodes(a10g=a10g))
        self.grown = nodes(a10g=a10g + 1)
        self.arrival_s = arrival_s
        self.refused = refused
        self.refuses_until_s = refuses_until_s

    def autoscaler(self):
        refused = self.refused if self.now_s() < self.refuses_until_s else 0
        return AutoscalerState(({NODE_TYPE_LABEL: frozenset(["g5.xlarge"])},) * refused)

    def pause(self, duration_s):
        if self.now_s() >= self.arrival_s:
            self.nodes = self.grown
        super().pause(duration_s)


def scale(ray, name, replicas):
    ray.targets[name].replicas = replicas
    ray.wait()
    return ray


@pytest.mark.parametrize(
    ("replicas", "autoscaler", "gets_node", "waited_s"),
    [
        pytest.param(1, {"arrival_s": 700}, True, 700, id="a node starts slowly"),
        pytest.param(1, {"refused": 1}, False, step_watch.REFUSAL_S, id="the group is full"),
        pytest.param(1, {"arrival_s": 60, "refused": 1, "refuses_until_s": 14}, True, 60, id="it is full briefly"),
        pytest.param(6, {"arrival_s": 60, "refused": 1}, True, 60, id="one of two nodes starts"),
        pytest.param(1, {}, False, step_watch.NODE_TIMEOUT_S, id="the type is sold out"),
    ],
)
def test_an_update_waits_as_long_as_a_node_may_come(replicas, autoscaler, gets_node, waited_s):
    scaling = Scaling(max_replicas=6)
    ray = scale(Growing(replicas, **autoscaler).start(on_a10g(scaling=scaling, large=(2, 1))), LARGE, replicas)
    ray.update(on_a10g([LARGE], scaling, large=(2, 1)))

    assert (ray.fewest[LARGE] == replicas) == gets_node
    assert ("the cluster added no node for large" in ray.notes) != gets_node
    assert waited_s < ray.now_s() < waited_s + 60
    assert in_each_step(ray, LARGE)[0]._deployment_config.max_surge_percent == 20


def test_only_a_model_that_gets_no_additional_node_stops_first():
    ray = Growing(1, refused=1).start(version(scaling=Scaling())).update(version(changed=NAMES, scaling=Scaling()))

    assert [name for name, count in ray.fewest.items() if not count] == [LARGE]


@pytest.mark.parametrize("refused", [0, 1])
def test_a_new_model_takes_the_node_of_the_one_that_it_replaces_only_if_it_gets_no_other(refused):
    before, after = (on_a10g(scaling=Scaling(), **{name: (1, 1)}) for name in ("small", "other"))
    ray = Growing(1, arrival_s=100, refused=refused).start(before).update(after)

    assert ray.fewest == {ROUTER: 1, SMALL: 1 - refused, OTHER: 1}


def test_an_unchanged_model_that_is_sold_out_holds_up_no_update():
    ray = Growing(0)
    ray.wait = lambda: ray.pause(10)  # Ray Serve does not wait for a deployment that is scaling up
    ray.start(version(scaling=Scaling())).update(version(changed=[VOTER], scaling=Scaling()))

    assert ray.now_s() < 60


def test_repeating_an_interrupted_update_keeps_the_old_replica_until_the_new_one_runs():
    after = version(changed=[LARGE], scaling=Scaling())
    first, ray = (Growing(1, arrival_s=60).start(version(scaling=Scaling())) for _ in range(2))
    ray.submit(first.update(after).steps[0])
    ray.pause(1)

    assert all(ray.update(after).fewest.values())


def test_a_new_deployment_starts_with_the_replicas_for_the_current_load():
    old_plan, old_name = with_large_on("g4dn.xlarge", 10)
    new_plan, new_name = with_large_on("g5.xlarge", 6)
    ray = scale(running(version(old_plan, scaling=Scaling()), t4=7, a10g=3), old_name, 4)
    ray.update(version(new_plan, scaling=Scaling()))

    configs = list(map(autoscaling_config, in_each_step(ray, new_name)))
    assert ray.fewest[new_name] == 3
    assert configs[-1].initial_replicas is None
    assert configs[0].policy.get_serialized_policy_def()


def test_autoscaled_models_are_updated_according_to_their_running_replicas():
    scaling = Scaling(min_replicas={PLAN.placements[0].member: 0})
    ray = scale(running(version(scaling=scaling)), LARGE, 2).update(version(changed=[VOTER, LARGE], scaling=scaling))

    assert (ray.fewest[LARGE], len(ray.serving(LARGE)), len(ray.serving(VOTER))) == (1, 2, 0)
    assert not any("unavailable" in note or "middle" in note for note in ray.notes)
