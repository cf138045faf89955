"""Only changed models restart, however the commands package them."""

from itertools import product
from pathlib import Path

import pytest

from coe.deploy.build import serve_config
from coe.deploy.image import PROJECT_URI
from coe.deploy.package_reuse import content_digests, package_digests, reuse_packages
from coe.deploy.rolling_update import replaces_replicas
from coe.members.checks.self_check import sample_file
from coe.serving.cluster.applications import built
from coe.serving.cluster.package import MARKER, add_files
from tests.support.fleet_case import aws_plan

PLAN = aws_plan()
NAMES = [placement.deployment for placement in PLAN.placements]
DIGESTS = dict.fromkeys(["router", *NAMES], "first")
PACKAGING = {
    "one package each": lambda run: {name: f"gcs://{number}-{run}.zip" for number, name in enumerate(NAMES)},
    "one package for all": lambda run: dict.fromkeys(DIGESTS, f"gcs://all-{run}.zip"),
    "a folder on every node": lambda _: dict.fromkeys(DIGESTS, PROJECT_URI),
}


def application(code, digests, running=None, default_env=None):
    envs = {d.name: d.ray_actor_options["runtime_env"] for d in running.deployments} if running else {}
    config = serve_config(PLAN, ledger_dir=None)
    config["applications"][0]["args"] |= reuse_packages(PLAN, code, digests, envs, default_env)
    return built(config)


def restarted(before, after):
    """Return the models and routers that restart."""
    old = {d.name: d for d in before.deployments}
    return {d.name for d in after.deployments if d.name != "packages" and replaces_replicas([old[d.name]], [d])}


@pytest.mark.parametrize(("first", "second"), list(product(PACKAGING, repeat=2)))
def test_only_the_changed_model_restarts(first, second):
    before = application(PACKAGING[first](1), DIGESTS)
    after = application(PACKAGING[second](2), DIGESTS | {NAMES[-1]: "second"}, before)
    assert restarted(before, after) == {NAMES[-1]}


@pytest.mark.parametrize(("bucket", "expected"), [("old", set()), ("new", set(DIGESTS))])
def test_a_package_is_not_kept_in_a_bucket_that_the_project_has_left(bucket, expected):
    before = application(dict.fromkeys(DIGESTS, "s3://old/1.zip"), DIGESTS)
    after = application({}, DIGESTS, before, {"working_dir": f"s3://{bucket}/2.zip"})
    assert restarted(before, after) == expected


def test_deployments_without_a_package_inherit_the_applications_environment():
    args = reuse_packages(PLAN, {}, DIGESTS, {}, {"pip": ["timm"], "env_vars": {"HF_HOME": "/models"}})
    assert all(env["pip"] and env["env_vars"]["HF_HOME"] for env in args["runtime_envs"].values())


@pytest.mark.parametrize("packaging", PACKAGING)
def test_the_applications_variables_reach_models_with_their_own_packages(packaging):
    built_application = application(PACKAGING[packaging](1), DIGESTS, default_env={"env_vars": {"HF_HOME": "/models"}})

    envs = {d.name: d.ray_actor_options["runtime_env"] for d in built_application.deployments}
    assert {envs[name]["env_vars"].get("HF_HOME") for name in DIGESTS} == {"/models"}


def test_a_digest_follows_the_models_own_files(tmp_path):
    members = tuple(member.model_copy(update={"weights": f"{member.name}.pt"}) for member in PLAN.pool.members)
    plan = PLAN.model_copy(update={"pool": PLAN.pool.model_copy(update={"members": members})})
    model = plan.placements[-1].member
    weights = {member.weights: "1" for member in members}
    add_files(tmp_path, weights)
    in_project = content_digests(plan, tmp_path, map(Path, weights), [sample_file(model)])

    def changed_by(texts):
        add_files(tmp_path, texts)
        return {name for name, digest in package_digests(plan, tmp_path).items() if digest != in_project[name]}

    assert changed_by({}) == {NAMES[-1]}, "the self-check is off"
    assert changed_by({sample_file(model): "rows", MARKER: "a plan", "README.md": ""}) == set()
    assert changed_by({f"{model}.pt": "2"}) == {NAMES[-1]}
    assert changed_by({"imported_by_a_pickle.py": ""}) == set(in_project)


def test_the_readiness_rule_reaches_the_router_and_restarts_no_model():
    before = built(serve_config(PLAN, ledger_dir=None))
    after = built(serve_config(PLAN, ledger_dir=None, readiness="all_tiers"))

    [router] = [deployment for deployment in after.deployments if deployment.name == "router"]
    assert router.init_args[1].readiness == "all_tiers"
    assert restarted(before, after) == {"router"}
