"""The options of a model's deployment that decide where its replicas run, and when they restart."""

from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from coe.io.storage import files
from coe.serving import app
from coe.serving.app import CascadeArgs, build
from coe.serving.cluster.keeper import KEEPER
from coe.serving.cluster.nodes import HEAD, AnyNode, Matching
from coe.types import Placement, Plan, Scaling
from coe.types.pool import Column
from tests.serving import test_hosted
from tests.support.service.disturbances import with_workload

planned = cache(test_hosted.planned)


def deployments(plan, **args):
    router = build(CascadeArgs(plan=plan, **args))._bound_deployment
    models = {name.partition("@")[0]: model._bound_deployment for name, model in router.init_args[2].items()}
    return {"router": router, **models}


def test_with_autoscaling_the_client_of_a_hosted_model_keeps_no_worker():
    options = deployments(planned(), scaling=Scaling())["large"].ray_actor_options

    assert options == {"num_cpus": 0, "num_gpus": 0, "resources": {HEAD: app.HEAD_SHARE}}


def test_new_example_values_restart_the_router_but_no_model(monkeypatch):
    facts = []
    monkeypatch.setattr(app, "versioned", lambda deployment, *read: facts.append((deployment.name, read)) or deployment)
    plan = planned()

    for example in (1.0, 2.0):
        pool = plan.pool.model_copy(update={"columns": (Column(name="x", type="float64", example=example),)})
        deployments(plan.model_copy(update={"pool": pool}))

    assert [name for name, read in facts if facts.count((name, read)) == 1] == ["router", "router"]


def test_a_change_of_hung_calls_reaches_the_running_replicas(monkeypatch):
    facts = []
    monkeypatch.setattr(app, "versioned", lambda deployment, *read: facts.append((deployment.name, read)) or deployment)

    for restarts in (False, True):
        small = deployments(with_workload(planned(), restarts_hung_replicas=restarts))["small"]
        assert small.init_kwargs == {"restarts_if_hung": restarts}

    restarted = {name for name, read in facts if facts.count((name, read)) == 1}
    assert restarted == {placement.deployment for placement in planned().placements if placement.api is None}


def test_each_deployment_gets_its_own_code_and_environment():
    plan = planned()
    small = next(placement.deployment for placement in plan.placements if placement.member == "small")

    built = deployments(plan, code={small: "s3://code/small.zip"}, runtime_envs={small: {"env_vars": {"A": "1"}}})

    assert built["small"].ray_actor_options["runtime_env"] == {
        "env_vars": {"A": "1"},
        "working_dir": "s3://code/small.zip",
    }
    assert "runtime_env" not in built["large"].ray_actor_options


@pytest.mark.parametrize(("max_routers", "has_peers"), [(1, False), (2, True)])
def test_a_router_expects_peers_if_a_second_one_may_start(max_routers, has_peers):
    assert CascadeArgs(plan=planned(), max_routers=max_routers).router_settings.has_peers == has_peers


@pytest.mark.parametrize(("vcpus", "max_routers", "limit"), [(1.0, 2, 3), (1.0, 1, None), (None, 2, None)])
def test_only_several_routers_beside_models_are_limited_per_node(vcpus, max_routers, limit):
    plan = planned()
    router = plan.router.model_copy(update={"vcpus": vcpus, "per_node": 3})

    built = deployments(plan.model_copy(update={"router": router}), max_routers=max_routers)

    assert built["router"]._replica_config.max_replicas_per_node == limit


@pytest.mark.parametrize(("is_bound", "router"), [(False, app.Router), (True, app.BoundRouter)])
def test_only_a_bound_cascade_gets_the_router_without_an_ingress(is_bound, router):
    built = app.application_on(CascadeArgs(plan=planned()), AnyNode(), is_bound=is_bound)._bound_deployment

    assert built.func_or_class is router


def test_a_replica_at_the_routers_site_accepts_the_least_batches():
    assert deployments(planned())["small"].max_ongoing_requests == app.MEMBER_QUEUE


@pytest.mark.parametrize("is_bound", [False, True])
@pytest.mark.parametrize("is_on_cluster", [False, True])
def test_only_a_bound_cascade_on_a_developers_machine_leaves_its_cpus_free(is_bound, is_on_cluster):
    plan = planned()
    places = Matching(plan, ()) if is_on_cluster else AnyNode()
    builder = app._ApplicationBuilder(CascadeArgs(plan=plan), places, None, "", is_bound, "")

    options = builder._actor_options("router", {"num_cpus": 1})

    assert options == {"num_cpus": 0 if is_bound and not is_on_cluster else 1}


def test_the_largest_share_starts_first_and_only_models_on_nodes_get_frequent_health_checks():
    plan = planned()
    shares = {"middle": 0.25, "other": 0.5, "small": 0.125, "large": 0.0}
    placements = tuple(p.model_copy(update={"share": shares[p.member], "memory_share": None}) for p in plan.placements)

    _, *models = deployments(plan.model_copy(update={"placements": placements})).items()

    is_checked = {name: model._deployment_config.health_check_period_s == app.HEALTH_CHECK_S for name, model in models}
    assert list(is_checked.items()) == [("other", True), ("middle", True), ("small", True), ("large", False)]


@pytest.mark.parametrize("logging", [None, {"log_level": "ERROR"}])
def test_deployments_get_a_logging_configuration_only_if_one_is_given(logging):
    router = app.application_on(CascadeArgs(plan=planned()), AnyNode(), logging)._bound_deployment

    assert (router.logging_config or {}).get("log_level") == (logging and "ERROR")


def test_the_plan_in_a_stored_serve_config_is_migrated():
    stored = Path(__file__).parents[1] / "stored/0.1.0"
    (application,) = yaml.safe_load((stored / "serve.yaml").read_text())["applications"]

    assert CascadeArgs.model_validate(application["args"]).plan == files.read(stored / "plan.yaml", Plan)


def test_a_changed_model_restarts_its_own_replicas(monkeypatch):
    facts = []
    monkeypatch.setattr(app, "versioned", lambda deployment, *read: facts.append((deployment.name, read)) or deployment)
    plan = planned()
    changed = plan.pool.member("small").model_copy(update={"options": {"revision": "2"}})
    members = tuple(changed if member.name == "small" else member for member in plan.pool.members)

    deployments(plan)
    deployments(plan.model_copy(update={"pool": plan.pool.model_copy(update={"members": members})}))

    assert {name.partition("@")[0] for name, read in facts if facts.count((name, read)) == 1} == {"small"}


def test_by_default_an_application_is_not_bound_and_has_one_router():
    args = CascadeArgs(plan=planned())

    router = app.application_on(args, AnyNode())._bound_deployment

    assert (router.func_or_class, args.max_routers, args.router_limit) == (app.Router, 1, 1)


@pytest.mark.parametrize(("args", "is_planned"), [({}, False), ({"starts_at_plan": True}, True)])
def test_autoscaled_models_start_with_the_planned_replicas_only_on_request(args, is_planned):
    small = deployments(planned(), scaling=Scaling(), **args)["small"]

    assert (small._deployment_config.autoscaling_config.initial_replicas is not None) == is_planned


def test_all_names_get_the_prefix_but_the_router_finds_its_models_without_it():
    router = app.application_on(CascadeArgs(plan=planned()), AnyNode(), prefix="reviews-")._bound_deployment

    names = {name: model._bound_deployment.name for name, model in router.init_args[2].items()}
    assert names == {placement.deployment: f"reviews-{placement.deployment}" for placement in planned().placements}
    assert router.name == "reviews-router"


@pytest.mark.parametrize(("scaling", "is_on_head"), [(None, False), (Scaling(), True)])
def test_with_autoscaling_the_keeper_of_packages_keeps_no_worker(scaling, is_on_head):
    built = deployments(planned(), code={"router": "gcs://_ray_pkg_router.zip"}, scaling=scaling)

    assert (HEAD in built[KEEPER].ray_actor_options.get("resources", {})) == is_on_head
    assert set(built) == {"router", KEEPER, *planned().cascade.members}


def options_of(member, places, plan=None, **args):
    """Return the actor options of a model's deployment."""
    router = app.application_on(CascadeArgs(plan=plan or planned(), **args), places)._bound_deployment
    (model,) = (model for name, model in router.init_args[2].items() if name.startswith(f"{member}@"))
    return model._bound_deployment.ray_actor_options


def nodes_named_by_type(*, includes_head=False, **router_options):
    return SimpleNamespace(
        selector=lambda node_type: {"type": node_type},
        includes_head=lambda _node_type: includes_head,
        router_options=lambda *_: {"num_cpus": 0, **router_options},
    )


def test_a_replica_requests_its_share_of_a_device_on_its_instance_type():
    (small,) = (placement for placement in planned().placements if placement.member == "small")

    options = options_of("small", nodes_named_by_type())

    assert options.pop("label_selector") == {"type": small.node_type}
    assert sorted(options.values()) == [0, small.reserved_share]


@pytest.mark.parametrize("scaling", [None, Scaling()])
@pytest.mark.parametrize("resources", [{}, {HEAD: 0.001}])
def test_the_client_of_a_hosted_model_follows_only_an_autoscaled_router_to_the_head(scaling, resources):
    options = options_of("large", nodes_named_by_type(resources=resources), scaling=scaling)

    on_instance_type = {"label_selector": {"type": planned().router.node_type}}
    place = {"resources": {HEAD: app.HEAD_SHARE}} if scaling and resources else on_instance_type
    assert options == {"num_cpus": 0, "num_gpus": 0, **place}


@pytest.mark.parametrize("fits", [False, True])
@pytest.mark.parametrize("includes_head", [False, True])
def test_a_model_stays_on_the_head_only_if_it_fits_there_and_the_head_has_its_type(monkeypatch, fits, includes_head):
    monkeypatch.setattr(app, "stays_on_head", lambda *_: fits)

    options = options_of("small", nodes_named_by_type(includes_head=includes_head))

    assert (HEAD in options.get("resources", {})) == (fits and includes_head)


def test_the_head_has_room_for_hundreds_of_replicas_that_must_run_there():
    """Ray gives the head one unit of its resource."""
    options = options_of("large", nodes_named_by_type(resources={HEAD: 0.001}), scaling=Scaling())

    assert 0 < 500 * options["resources"][HEAD] <= 1


@pytest.mark.parametrize(
    ("is_on_cluster", "needed", "memory"), [(True, 2**30, 2**30), (True, 0, None), (False, 2**30, None)]
)
def test_a_replica_requests_memory_only_on_a_cluster_and_if_its_need_is_known(
    monkeypatch, is_on_cluster, needed, memory
):
    monkeypatch.setattr(app, "requested_bytes", lambda *_: needed)

    options = options_of("small", Matching(planned(), ()) if is_on_cluster else AnyNode())

    assert options.get("memory") == memory


@pytest.mark.parametrize(("batches_on_the_way", "accepted"), [(0, 8), (6, 8), (7, 9)])
def test_a_replica_across_a_link_also_accepts_the_batches_that_are_on_their_way(
    monkeypatch, batches_on_the_way, accepted
):
    """A router keeps two batches at each replica."""
    (small,) = (placement for placement in planned().placements if placement.member == "small")
    monkeypatch.setattr(Plan, "round_trip_s", {small.deployment: 0.99 * batches_on_the_way * small.full_s})

    built = deployments(planned())

    assert built["small"].max_ongoing_requests == accepted


def test_a_model_in_a_users_deployment_gets_a_client_that_waits_as_long_as_queries_do(monkeypatch):
    monkeypatch.setattr(Placement, "calls_deployment", True)

    large = deployments(with_workload(planned(), waits_for_slow_calls=False))["large"]

    assert large.func_or_class is app.DeploymentReplica
    assert large.init_args[2:] == (test_hosted.PER_CALL, planned().python_path, 2.0)
