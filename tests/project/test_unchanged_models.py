"""Other data restarts no model, unless the rows in its self-check must leave the cluster."""

import itertools

import pytest

import coe
from coe.deploy import blueprint as blueprints
from coe.deploy.rolling_update import replaces_replicas
from coe.deploy.services.deployable import deployable
from coe.deploy.up.check_samples import sample_files
from coe.deploy.up.serve_config import project_digests
from coe.serving.app import CascadeArgs
from coe.serving.cluster.deployment_names import SEPARATOR
from coe.serving.cluster.nodes import AnyNode
from coe.serving.cluster.private_api import build_app
from tests.journeys.commands import run
from tests.journeys.measurements import fixed_measurements
from tests.project.test_data_stays_home import sample_live_queries, write_project

pytestmark = pytest.mark.slow

BOTH = {"small", "large"}
PREFIX = "shop" + SEPARATOR


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """A function that uploads new packages, and returns the models that start. A bound cascade must do the same."""
    running = {}
    uploads = itertools.count()

    def running_envs(_):
        return {name: deployment.ray_actor_options["runtime_env"] for name, deployment in running.items()}

    def started_by(application):
        models = {d.name: d for d in build_app(application, name="shop").deployments if "@" in d.name}
        started = {name for name, d in models.items() if name not in running or replaces_replicas([running[name]], [d])}
        running.update(models)
        return {name.removeprefix(PREFIX).partition("@")[0] for name in started}

    def deploy():
        source = deployable(coe.open(tmp_path))
        plan = source.plan
        code = {p.deployment: f"gcs://{next(uploads)}.zip" for p in plan.placements}
        digests = project_digests(source, plan, "cluster", sample_files(source, plan, print))
        blueprint = blueprints.Blueprint(CascadeArgs(plan=plan, code=code), AnyNode(), digests=digests)

        started = started_by(blueprint.as_update_of("shop").application())
        assert (
            started_by(blueprint.as_bound_update("shop", PREFIX).application(is_bound=True, prefix=PREFIX)) == started
        )
        return started

    monkeypatch.setattr(blueprints, "running_envs", running_envs)
    with fixed_measurements():
        yield deploy


@pytest.mark.parametrize("kind", ["records", pytest.param("texts", marks=pytest.mark.long)])
def test_recertifying_on_live_queries_restarts_no_model(tmp_path, deploy, kind):
    write_project(tmp_path, kind, ignored="")
    assert deploy() == BOTH

    sample_live_queries(tmp_path, kind)
    run(tmp_path, "sample", "--recertify")
    assert deploy() == set()

    with (tmp_path / ".coeignore").open("a") as file:
        file.write("coe-self-check\n")
    assert deploy() == BOTH


def test_missing_rows_restart_no_model_but_withheld_ones_do(tmp_path, deploy):
    write_project(tmp_path, "texts", ignored="")
    (tmp_path / "logo.jpg").unlink()  # without the table, no image is uploaded
    deploy()

    (tmp_path / "rows.csv").rename(tmp_path / ".moved")
    assert deploy() == set()
    (tmp_path / ".moved").rename(tmp_path / "rows.csv")
    assert deploy() == set()

    (tmp_path / ".coeignore").write_text("rows.csv\n")
    assert deploy() == BOTH
