"""Every entrance meets every refusal.

An entrance predicts, scores, serves or writes a deployment. Each refusal spoils one project, which all entrances share.
"""

import ast
import contextlib
import contextvars
import inspect
import json
import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import click
import numpy as np
import pandas as pd
import pytest
import scipy.sparse
import xgboost
import yaml
from ray.serve.exceptions import RayServeException

import coe
from coe import serve
from coe.cli.main import VERBS
from coe.deploy.run_command import RunCommand
from coe.deploy.up import binding
from coe.errors import CannotCertify
from coe.members.base import make_runner
from coe.members.checks.self_check import FailedSelfCheck, run_self_check
from coe.members.runners.function_runner import CallableRunner
from coe.members.runners.xgboost_runner import XGBoostRunner
from coe.project.approval import Approved, ProjectPlan
from coe.project.history import History, Release, write_history
from coe.serving.cluster import applications, served_plans
from tests.journeys.commands import attempt, run, run_refused
from tests.journeys.measurements import fixed_measurements
from tests.project.stand_in_cluster import ADDRESS, StandInCluster
from tests.project.test_live_guarantee import DIFFERS, scores
from tests.project.test_refutation import write_audits
from tests.project.test_rollback import MODELS, change_models, edit
from tests.support.classifiers.virtual_service import write_project
from tests.support.failed_shadow import store_failure

pytestmark = pytest.mark.slow

ROWS = 1000


@dataclass
class Shop:
    """A project, and the cluster that it deploys to."""

    folder: Path
    cluster: StandInCluster
    patch: pytest.MonkeyPatch

    @property
    def written(self):
        """A cluster folder from before the project was spoiled."""
        return self.folder / "cluster"

    @property
    def output(self):
        return self.folder.with_name("output.csv")

    def open(self):
        return coe.open(self.folder)

    def command(self, *words):
        result = attempt(self.folder, *words)
        if result.exit_code:
            raise coe.CoeError(result.stdout + result.stderr)

    def add_code(self, code):
        with (self.folder / MODELS).open("a") as file:
            file.write(code)


def write_shop(folder, seed=0):
    write_project(folder, scores(ROWS, seed=seed), DIFFERS, "")
    edit(folder, promise={"differs": "at most 2% from large", "p99": "5 s", "load": "1/s"}, cascade=tiers(0.9))


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("checked") / "shop"
    folder.mkdir()
    write_shop(folder)
    with fixed_measurements():
        coe.open(folder).plan()
    return folder


@pytest.fixture
def shop(checked, tmp_path, monkeypatch):
    monkeypatch.setattr(CallableRunner, "is_too_large", lambda _: True)  # asked only of a model with a log
    monkeypatch.setattr(serve.service, "is_on_head", lambda: True)
    monkeypatch.setattr(serve.config_updates, "find_entry", lambda *_: None)
    with fixed_measurements():
        cluster = StandInCluster(tmp_path / "cluster", monkeypatch)
        yield Shop(shutil.copytree(checked, tmp_path / "shop"), cluster, monkeypatch)


def tiers(threshold):
    return [{"ask": ["small"], "answer_if": f"confidence >= {threshold}"}, "large"]


# --- Entrances ---


def serve_app(shop):
    """Call the builder as the user's own code does."""
    with contextlib.chdir(shop.folder), mock.patch("coe.cli.consent.ask_first"):
        serve.app(serve.ProjectArgs(project=str(shop.folder)))


def bind_on_cluster(shop):
    with mock.patch.multiple(binding, target_address=lambda: ADDRESS, connected=shop.cluster.connected):
        shop.open().bind(local=False)


def run_written_folder(shop):
    command = RunCommand("coe.serve:planned", (f"folder={shop.written}",), address=ADDRESS, is_blocking=False)
    with mock.patch.object(serve, "current_command", return_value=command):
        contextvars.copy_context().run(serve._run_plan, command)


def build_written_folder(shop, entry=None):
    config = yaml.safe_load((shop.written / "serve.yaml").read_text())
    with mock.patch.object(serve.config_updates, "find_entry", return_value=entry):
        serve.planned(serve.PlannedArgs(**config["applications"][0]["args"]))


@dataclass(frozen=True)
class Entrance:
    """A way to use a plan.

    Attributes:
        name: The command, method or builder, as `public_names` spells it.
        kind: What it does, which decides the refusals that apply.
    """

    name: str
    kind: str
    enter: Callable[[Shop], object]
    variant: str = ""

    def __str__(self):
        return f"{self.name} {self.variant}".strip()


ENTRANCES = [
    Entrance("Project.predict", "answers", lambda shop: shop.open().predict(scores(5))),
    Entrance("coe score", "answers", lambda shop: shop.command("score", "rows.csv", "-o", shop.output, "--certified")),
    Entrance(
        "coe.score",
        "answers",
        lambda shop: coe.score(shop.folder / "rows.csv", shop.output, project=shop.folder, certified=True),
    ),
    Entrance("coe score", "certifies", lambda shop: shop.command("score", "rows.csv", "-o", shop.output), "table"),
    Entrance("coe plan", "writes", lambda shop: shop.command("plan", "--write", shop.output)),
    Entrance(
        "coe plan",
        "writes",
        lambda shop: shop.command("plan", "--regions", "us-east-1=100%", "--write", shop.folder.with_name("regions")),
        "--regions",
    ),
    Entrance("Project.bind", "binds", bind_on_cluster),
    Entrance("coe up", "deploys", lambda shop: shop.command("up", "--address", ADDRESS)),
    Entrance("Project.up", "deploys", lambda shop: shop.open().up(address=ADDRESS)),
    Entrance("coe.serve:app", "deploys", lambda shop: shop.cluster.serve_run(shop.open()), "serve run"),
    Entrance("coe.serve:app", "deploys", lambda shop: shop.cluster.serve_deploy(shop.open()), "serve deploy"),
    Entrance("coe.serve:app", "deploys", serve_app, "in Python"),
    Entrance("coe up", "resumes", lambda shop: shop.command("up", "--resume", "--address", ADDRESS), "--resume"),
    Entrance("coe.serve:planned", "saved", run_written_folder, "serve run"),
    Entrance(
        "coe.serve:planned",
        "saved",
        lambda shop: build_written_folder(shop, SimpleNamespace(name="shop")),
        "serve deploy",
    ),
    Entrance("coe.serve:planned", "saved", build_written_folder, "in Python"),
    Entrance("coe check", "checks", lambda shop: shop.command("check")),
]

NO_ENTRANCES = {
    "use no plan of classifiers": "coe init, coe import, coe doctor, coe gateway, coe token, coe forget",
    "act on a service that is running": "coe report, coe bench, coe down, Project.report, Project.down",
    "change the data, and leave its deployment to `coe up`": "coe sample",
    "only describe plans and models": (
        "coe simulate, Project.check, Project.plan, Project.create, Project.predictions, Project.profiles, "
        "Project.measure, Project.front, Project.cascades, coe.open"
    ),
    "work on values, without a project": (
        "coe.certify, coe.decide, coe.estimated_profiles, coe.machines, coe.monthly, coe.plan, coe.predict, "
        "coe.predictions, coe.read, coe.read_data, coe.route, coe.search, coe.simulate, coe.write"
    ),
}


def public_names():
    """Return all that users can call: commands, the methods of `Project`, functions and application builders."""

    def functions(namespace):
        routines = (name for name, value in namespace.items() if inspect.isroutine(value))
        return [name for name in routines if not name.startswith("_")]

    builders = {name: value for name, value in vars(serve).items() if inspect.getmodule(value) is serve}
    return {
        *(f"coe {verb}" for verb in VERBS),
        *(f"Project.{name}" for name in functions(vars(coe.Project))),
        *(f"coe.{name}" for name in functions({name: getattr(coe, name) for name in coe.__all__})),
        *(f"coe.serve:{name}" for name in functions(builders)),
    }


def test_every_public_name_is_an_entrance_or_has_a_reason():
    others = {name for names in NO_ENTRANCES.values() for name in names.split(", ")}

    assert public_names() == {entrance.name for entrance in ENTRANCES} | others


def test_whatever_runs_or_packages_a_cascade_takes_an_approved_plan():
    """A new option of an existing command is no new name, but it has to reach one of these calls."""
    steps = {"CascadeRun", "Blueprint", "PackagedPlan", "write_files", "JobExecutor"}
    package = Path(coe.__file__).parent

    unapproved = set()
    for path in package.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        for definition in ast.parse(source).body if any(f"{step}(" in source for step in steps) else ():
            names = {node.id for node in ast.walk(definition) if isinstance(node, ast.Name)}
            called = {getattr(node.func, "id", "") for node in ast.walk(definition) if isinstance(node, ast.Call)}
            if called & steps and not names & {"Approved", "approved"}:
                unapproved.add(path.relative_to(package).as_posix())

    assert unapproved == {"estimator/inference.py", "gateway/hosting/cluster_files.py"}, "these have no classifiers"


def test_nothing_else_builds_an_approved_plan():
    with pytest.raises(TypeError, match="only `approve`"):
        Approved(ProjectPlan(None, None))


# --- Refusals ---


def roll_back(shop):
    shop.command("up", "--address", ADDRESS)
    change_models(shop.folder)
    shop.command("up", "--address", ADDRESS)
    shop.command("plan", "--write", shop.written)
    shop.command("up", "--rollback")


def refute(shop):
    project = shop.open()
    write_audits(project, project.plan())


def write_and_refute(shop):
    shop.command("plan", "--write", shop.written)
    refute(shop)


def refute_and_change_the_cascade(shop):
    """With another model and threshold, only the rows are the same, except for a few."""
    refute(shop)
    drop_rows(shop)
    shop.add_code("\ndef other(x):\n    return _probabilities(1.01 * x[:, 0])\n")
    edit(shop.folder, models={"small": "score_models:other", "large": "score_models:large"}, cascade=tiers(0.89))


def drop_rows(shop):
    path = shop.folder / "rows.csv"
    path.write_text("".join(path.read_text().splitlines(keepends=True)[:-30]))


def refute_and_rearrange_the_table(shop):
    refute(shop)
    rearrange_table(shop)


def rearrange_table(shop):
    """Rename and swap the columns, shuffle the rows, drop a few, and certify on none that certified before."""
    data = shop.open().data
    was_tested = data.splits == "certification"

    table = pd.read_csv(shop.folder / "rows.csv").iloc[data.items.astype(int) - 1]
    table = table[["large", "small", "label"]].set_axis(["b", "a", "label"], axis=1)
    table["split"] = np.where(was_tested, "calibration", "certification")
    table.sample(frac=0.97, random_state=0).to_csv(shop.folder / "rows.csv", index=False)

    path = shop.folder / MODELS
    path.write_text(path.read_text().replace("x[:, 0]", "x[:, -1]").replace("x[:, 1]", "x[:, 0]"))


def fail_verdict(shop):
    store_failure(shop.open())
    drop_rows(shop)


def use_log(shop):
    """Take the labels as the log of a model that is too large to run here."""
    edit(shop.folder, data={"file": "rows.csv", "answers": "label", "classes": ["fraud", "none"]})


def failing_self_check(shop):
    """Give the project a model that contradicts its log, and return a function that runs its real self-check."""

    def run_check():
        plan = shop.cluster.plan
        member = plan.pool.member("large")
        runner = make_runner(member, plan.pool, shop.folder)
        runner.load()
        try:
            run_self_check(member, runner.ask, shop.cluster.package("large"), on_gpu=False)
        except FailedSelfCheck as error:
            return str(error)
        pytest.fail("the self-check has passed")

    use_log(shop)
    swap_classes(shop)
    return run_check


def refute_log(shop):
    run_check = failing_self_check(shop)

    def start_replica():
        failure = run_check()
        shop.cluster.args = {}
        raise coe.Unavailable(f"large does not start: {failure}")

    with mock.patch.object(shop.cluster, "wait", start_replica), pytest.raises(coe.CoeError, match="does not start"):
        shop.command("up", "--address", ADDRESS)


def swap_classes(shop):
    shop.add_code("\ndef large(x):\n    return _probabilities(-x[:, 1])\n")


def normalize_by_batch(shop):
    """Imitate a network in training mode, with batch normalization and dropout."""
    shop.add_code(
        "\ndef large(x):\n"
        "    kept = np.random.default_rng().random((len(x), 64)) > 0.1\n"
        "    return _probabilities((x[:, 1] - x[:, 1].mean()) * kept.mean(axis=1))\n"
    )


def leave_label_order_open(shop):
    shop.add_code(
        "\ndef small(x):\n"
        "    return [{'threat': threat, 'toxic': toxic} for threat, toxic in _probabilities(x[:, 0]).tolist()]\n"
    )
    edit(shop.folder, data="rows.csv", multi_label={"toxic": 0.5, "threat": 0.5}, cascade=["large"])
    np.savetxt(shop.folder / "rows.csv", scores(ROWS), delimiter=",", header="small,large", comments="")


def train_on_sparse_matrix(shop, **options):
    """Serve trees for which the zeros of the first column were missing values."""
    first = scores(ROWS)[:, 0]
    values = np.where(first > 0, 0, 1 - first)
    is_fraud = (values == 0) | (values > 2)
    lines = (f"{value:.6f},{n},{'fraud' if is_fraud[n] else 'none'}\n" for n, value in enumerate(values))
    (shop.folder / "rows.csv").write_text("small,large,label\n" + "".join(lines))

    training = xgboost.DMatrix(scipy.sparse.csr_matrix(np.stack([values, 0 * values], axis=1)), ~is_fraud)
    xgboost.train({"objective": "binary:logistic", "nthread": 1}, training, 10).save_model(shop.folder / "large.json")
    models = {"small": "score_models:small", "large": {"xgboost": "large.json", **options}}
    edit(shop.folder, models=models, cascade=["large"])


def differ_from_library(shop):
    train_on_sparse_matrix(shop, gaps=0)
    shop.patch.setattr(XGBoostRunner, "_predicted", lambda _, frame: np.zeros(len(frame), dtype=int))


def plant_key(shop):
    shop.add_code(f"\nKEY = 'sk-proj-{'Ab3dEf6hIj9kLm2n' * 3}'\n")


@dataclass(frozen=True)
class Refusal:
    """A way to spoil a project, the message that it causes, and the kinds of entrances that it stops."""

    spoil: Callable[[Shop], object]
    message: str
    kinds: frozenset[str]


USES_PLAN = frozenset({"answers", "writes", "binds", "deploys", "resumes", "checks"})
USES_MODELS = USES_PLAN | {"certifies"}

REFUSALS = {
    "pin": Refusal(roll_back, "is pinned to release 1", frozenset({"answers", "writes", "binds", "saved"})),
    "refuted certificate": Refusal(write_and_refute, "Live audits refute", USES_PLAN | {"saved"}),
    "refuted rows": Refusal(refute_and_change_the_cascade, "Live audits refute", USES_PLAN),
    "refuted table": Refusal(refute_and_rearrange_the_table, "Live audits refute", USES_PLAN),
    "failed verdict": Refusal(fail_verdict, "FAILS its limit", USES_PLAN),
    "refuted log": Refusal(refute_log, "must be a log of large", USES_PLAN),
    "uncompared log": Refusal(use_log, "has never been compared with large", frozenset({"writes"})),
    "order of classes": Refusal(swap_classes, "its classes by position|the order of their classes", USES_MODELS),
    "order of labels": Refusal(leave_label_order_open, "must list the labels in the order", USES_MODELS),
    "batch effects": Refusal(normalize_by_batch, "must answer a row alike in every batch", USES_MODELS),
    "library": Refusal(differ_from_library, "must match its library's own predict", USES_MODELS),
    "sparse matrix": Refusal(train_on_sparse_matrix, "seems to have been trained on a sparse matrix", USES_MODELS),
    "private file": Refusal(plant_key, "and is not deployed", frozenset({"writes", "binds", "deploys", "resumes"})),
}


def message_of(entrance, shop):
    try:
        entrance.enter(shop)
    except (coe.CoeError, RayServeException, click.ClickException) as error:
        return " ".join(str(error).split())
    return "it was not refused"


@pytest.mark.parametrize("refusal", REFUSALS.values(), ids=REFUSALS)
def test_a_refusal_stops_every_entrance(shop, refusal):
    refusal.spoil(shop)
    served = shop.cluster.plan

    messages = {str(each): message_of(each, shop) for each in ENTRANCES if each.kind in refusal.kinds}

    assert {name: text for name, text in messages.items() if not re.search(refusal.message, text)} == {}
    assert shop.cluster.plan == served
    assert not shop.output.exists()


# --- The ways out ---


def test_deployments_keep_a_pinned_release_until_it_is_resumed(shop):
    roll_back(shop)
    pinned = shop.cluster.plan
    undone = SimpleNamespace(plan=shop.open().plan(), folder=None)

    # A cluster folder may have the pinned plan itself, or update another application.
    serve._approve_saved(SimpleNamespace(plan=pinned, folder=None), "shop")
    serve._approve_saved(undone, "staging")
    with pytest.raises(coe.Unavailable, match="is pinned"):
        serve._approve_saved(undone, "default")

    for entrance in (each for each in ENTRANCES if each.kind == "deploys" and each.enter is not serve_app):
        entrance.enter(shop)
        assert shop.cluster.plan == pinned, entrance

    shop.command("up", "--resume")
    assert shop.cluster.plan != pinned
    assert len(shop.open().predict(scores(5))) == 5
    serve._approve_saved(undone, "shop")


def test_an_open_project_learns_of_a_refutation_from_its_check(shop):
    project = shop.open()
    project.predict(scores(5))
    refute(shop)

    assert project.check().refutation
    with pytest.raises(coe.CoeError, match="Live audits refute"):
        project.predict(scores(5))


def test_a_verdict_on_a_sample_without_an_identity_holds_for_its_whole_table_after_a_check(shop):
    store_failure(shop.open())
    path = shop.folder / ".coe/samples.json"
    stored = json.loads(path.read_text())
    del stored["samples"][0]["identity"]
    path.write_text(json.dumps(stored))

    assert "FAILS its limit" in shop.open().check().refutation
    rearrange_table(shop)
    assert "FAILS its limit" in shop.open().check().refutation


def test_a_refutation_leaves_the_reference_a_rollback_and_newer_rows(shop, caplog):
    shop.command("up", "--address", ADDRESS)
    first = shop.cluster.plan
    refute(shop)

    edit(shop.folder, cascade=["large"])
    shop.command("up", "--address", ADDRESS)
    with pytest.raises(CannotCertify, match="(?s)Live audits refute.*--yes"):
        shop.open().up(rollback=True)
    assert shop.cluster.plan != first

    shop.command("up", "--rollback", "--yes")
    assert shop.cluster.plan == first

    shop.open().up(address=ADDRESS)
    assert "the kept release: Live audits refute" in caplog.text

    shop.cluster.args = {}
    with pytest.raises(CannotCertify, match="Live audits refute"):
        shop.open().up(address=ADDRESS)

    write_shop(shop.folder, seed=1)
    shop.command("up", "--resume")


def test_a_cluster_folder_in_its_project_meets_a_local_pin_unless_it_is_running(shop):
    shop.command("plan", "--write", shop.written)
    release = Release(number=1, deployed_s=1.0, summary="", content="", files={})
    write_history(shop.open().cache, History(is_local=True, releases=(release,)).rolled_back_to(release))

    with pytest.raises(RayServeException, match="the local service is pinned"):
        build_written_folder(shop)

    shop.cluster.args = yaml.safe_load((shop.written / "serve.yaml").read_text())["applications"][0]["args"]
    serve._approve_saved(serve.PlannedArgs(**shop.cluster.args), "shop")


@pytest.mark.parametrize("command", [("check",), ("up", "--address", ADDRESS)], ids=lambda words: words[0])
def test_a_log_stays_refuted_if_its_replica_fails_after_serve_deploy_has_returned(shop, monkeypatch, command):
    run_check = failing_self_check(shop)
    shop.cluster.serve_deploy(shop.open())

    details = applications.serve_details()
    details["applications"]["shop"]["status"] = "DEPLOY_FAILED"
    details["applications"]["shop"]["deployments"]["router"]["message"] = f"FailedSelfCheck: {run_check()}"
    monkeypatch.setattr(applications, "serve_details", lambda: details)
    monkeypatch.setattr(served_plans, "deployment_statuses", lambda _: {"large": "DEPLOY_FAILED"})

    with pytest.raises(coe.CoeError, match="must be a log of large"):
        shop.command(*command)

    (shop.folder / ".coe/log-comparison.json").unlink()
    shop.command("check")


def test_a_refuted_log_holds_without_the_data_and_ends_with_the_model(shop):
    refute_log(shop)

    rows = (shop.folder / "rows.csv").rename(shop.folder.with_name("rows.csv"))
    with pytest.raises(coe.InvalidInput, match="must be a log of large"):
        shop.open().predict(scores(5))

    rows.rename(shop.folder / "rows.csv")
    shop.add_code("\ndef large(x):\n    return _probabilities(x[:, 1])\n")
    run(shop.folder, "check")


@pytest.mark.parametrize("is_withheld", [False, True])
def test_the_remedy_for_an_uncompared_log_adds_its_rows_unless_they_are_withheld(shop, is_withheld):
    use_log(shop)
    (shop.folder / ".coeignore").write_text("rows.csv" if is_withheld else "")

    run_refused(shop.folder, "plan", "--write", shop.written, cause="has never been compared")

    assert shop.open().file.service.self_check == (False if is_withheld else "rows")
    assert (shop.written / "project/coe-self-check/large.json").exists() != is_withheld
