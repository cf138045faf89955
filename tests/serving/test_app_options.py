"""The options of a model's deployment that decide where its replicas run, and when they restart."""

from pathlib import Path

import pytest
import yaml

from benchmarks.service.disturbances.virtual import with_workload
from coe.io.storage import files
from coe.serving import app
from coe.serving.app import CascadeArgs, build
from coe.serving.cluster.nodes import HEAD, AnyNode, Matching
from coe.types import Plan, Scaling
from coe.types.pool import Column
from tests.serving.test_hosted import planned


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
