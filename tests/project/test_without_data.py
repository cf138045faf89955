"""A project that was checked once is deployed, and predicts, where its data is absent."""

import shutil

import numpy as np
import pandas as pd
import pytest
import ray
import yaml

import coe
from coe.deploy.services.deployable import deployable
from coe.deploy.up import deployment, verification
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.target_nodes import Target
from coe.io.storage import files
from coe.members import code_pickles
from coe.opening import kind_of
from coe.project.approval import approve
from coe.serving.cluster.nodes import AnyNode
from tests.journeys.commands import attempt
from tests.journeys.measurements import fixed_measurements
from tests.project.stand_in_cluster import ADDRESS, StandInCluster

pytestmark = pytest.mark.slow

FRAME = pd.DataFrame(np.random.default_rng(0).normal(size=(1500, 3)), columns=list("abc"))


def small(x):
    return 1 / (1 + np.exp(-3 * (x[:, 0] + 0.3 * x[:, 1])))


def large(x):
    return 1 / (1 + np.exp(-9 * x[:, 0]))


@pytest.fixture(autouse=True)
def _without_measuring():
    with fixed_measurements():
        yield


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    project = coe.Project.create(
        tmp_path_factory.mktemp("checked") / "shop",
        models={"small": small, "large": large},
        data=(FRAME, (FRAME["a"] > 0) * 1),
        machines=["aws/c7i.large"],
        promise={"accuracy": "within 2% of large", "p99": "1 s", "load": "500/s"},
        timings={"small": {"core": {1: "0.1 ms", 8: "0.2 ms"}}, "large": {"core": {1: "10 ms", 8: "80 ms"}}},
        monitoring="audits",
    )
    with fixed_measurements():
        project.check()
    return project


@pytest.fixture
def node(shop, tmp_path):
    """A copy of the project with only coe.yaml, the models and the record."""
    folder = tmp_path / "shop"
    shutil.copytree(shop.folder, folder, ignore=shutil.ignore_patterns("saved-data", ".coe"))
    (folder / ".coe").mkdir()
    shutil.copy(shop.folder / ".coe/deployment.json", folder / ".coe")
    return folder


def edit(folder, **keys):
    path = folder / "coe.yaml"
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | keys, sort_keys=False))


def build(project, notify=print):
    approved = approve(deployable(project), "service")
    target = Target(approved.plan, AnyNode(), is_local=True)
    return deployment.package(approved, target, Entrance("test", reads_local_files=True), None, notify).blueprint


def test_predict_gives_the_same_answers(shop, node):
    reordered = FRAME[["c", "b", "a"]]
    assert coe.open(node).predict(reordered).tolist() == shop.predict(FRAME).tolist()


def test_the_service_has_the_same_plan_and_audits_and_a_synthetic_self_check(shop, node):
    notes = []

    with_data, without = build(shop).args, build(coe.open(node), notes.append).args

    assert without.plan.fingerprint() == with_data.plan.fingerprint()
    assert without.audits == with_data.audits is not None
    assert any("synthetic inputs, because saved-data/rows" in note for note in notes)


def test_the_folder_may_have_another_name_and_the_service_another_port(node):
    folder = node.rename(node.with_name("app"))
    edit(folder, service={"port": 8123})

    blueprint = build(coe.open(folder))

    assert (blueprint.args.plan.name, blueprint.config["http_options"]["port"]) == ("app", 8123)


def test_a_sample_of_live_queries_is_not_needed(shop, tmp_path):
    folder = shutil.copytree(shop.folder, tmp_path / "shop")
    (folder / "saved-data").rename(folder / ".coe/recent")
    path = folder / "coe.yaml"
    path.write_text(path.read_text().replace("saved-data", ".coe/recent"))
    expected = coe.open(folder).predict(FRAME).tolist()

    shutil.rmtree(folder / ".coe/recent")

    assert coe.open(folder).predict(FRAME).tolist() == expected


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ({"promise": {"accuracy": "within 0.1% of large", "p99": "1 s", "load": "500/s"}}, "promise"),
        ({"service": {"audits": {"share": 0.5}}}, "service.audits"),
    ],
)
def test_a_plan_for_other_settings_is_not_served(node, keys, name):
    edit(node, **keys)
    with pytest.raises(coe.InvalidInput, match=f"{name}: has changed since the plan was made"):
        coe.open(node).bind()


def test_binding_records_no_deployment(node):
    coe.open(node).bind()

    assert not {"served-plan.yaml", "served", "deployed", "releases"} & {
        path.name for path in (node / ".coe").iterdir()
    }


def test_an_edited_price_list_or_trace_is_named(shop, tmp_path, caplog):
    folder = shutil.copytree(shop.folder, tmp_path / "shop")
    files.write(folder / "prices.yaml", shop.prices)
    (folder / "load.csv").write_text("time,rps\n" + "".join(f"2026-12-01 {hour:02}:00,20\n" for hour in range(24)))
    edit(folder, prices="prices.yaml", promise={"accuracy": "within 2% of large", "p99": "1 s", "load": "load.csv"})
    coe.open(folder).check()
    shutil.rmtree(folder / "saved-data")

    for name, old, new in (("prices.yaml", "0.08925", "0.4"), ("load.csv", ",20", ",200")):
        deployable(coe.open(folder))
        assert f"{name} has changed" not in caplog.text

        (folder / name).write_text((folder / name).read_text().replace(old, new))
        deployable(coe.open(folder))
        assert f"{name} has changed since the plan was made" in caplog.text


def test_a_changed_model_is_not_served(node):
    (node / "saved-models/large.pkl").write_bytes(code_pickles.dumps(small))
    with pytest.raises(coe.InvalidInput, match="'large': its code or weights have changed"):
        coe.open(node).bind()


def test_a_project_that_was_never_checked_names_the_remedy(node):
    shutil.rmtree(node / ".coe")
    with pytest.raises(coe.InvalidInput, match=r"does not exist.*run `coe check.*` where the data is"):
        coe.open(node).predict(FRAME)


def test_a_failed_certification_withdraws_the_record(shop, tmp_path):
    folder = shutil.copytree(shop.folder, tmp_path / "shop")
    edit(folder, cascade=["small"])

    assert attempt(folder, "check").exit_code == coe.errors.CannotCertify.exit_code
    assert not (folder / ".coe/deployment.json").exists()


# --- The rows that `coe up` sends -------------------------------------------------------------------------------------


@pytest.fixture
def up(monkeypatch, tmp_path_factory):
    """Return a function that runs `coe up` against a stand-in cluster, and returns the rows sent and the notes."""
    sent = []

    def serve_model(_application, _plan, _model, compare):
        compare(lambda rows: sent.append(rows) or np.eye(2)[(rows[:, 0] > 0) * 1])

    StandInCluster(tmp_path_factory.mktemp("cluster"), monkeypatch)
    monkeypatch.setattr(verification, "faults", lambda _application, _plan, row, *_: sent.append(row) or {})
    monkeypatch.setattr(verification, "with_served_model", serve_model)

    def run(folder):
        sent.clear()
        notes = []
        was_connected = ray.is_initialized()
        kind_of(coe.open(folder)).up(address=ADDRESS, notify=notes.append)
        assert ray.is_initialized() == was_connected, "a step without a stand-in has started Ray"
        return {round(float(row[0]), 4) for rows in sent for row in rows}, "\n".join(notes)

    return run


def test_up_sends_logged_rows_only_if_they_are_not_withheld(tmp_path, monkeypatch, up):
    from coe.members.runners.function_runner import CallableRunner

    monkeypatch.setattr(CallableRunner, "is_too_large", lambda _: True)
    log = FRAME.round(4).assign(answer=(FRAME["a"] > 0) * 1)
    log.to_csv(tmp_path / "log.csv", index=False)
    (tmp_path / "large.pkl").write_bytes(code_pickles.dumps(large))
    settings = {
        "models": {"large": {"function": "large.pkl", "pickle": True}},
        "data": {"file": "log.csv", "answers": "answer", "classes": [0, 1]},
        "cascade": ["large"],
        "machines": ["aws/c7i.large"],
        "timings": {"large": {"core": {1: "1 ms"}}},
        "promise": {"differs": "at most 5% from large", "p99": "1 s", "load": "5/s"},
    }
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))

    (tmp_path / ".coeignore").write_text("log.csv")
    rows, notes = up(tmp_path)
    assert rows == set()
    assert "large is not compared with it, because .coeignore excludes log.csv" in notes

    (tmp_path / ".coeignore").unlink()
    rows, _ = up(tmp_path)
    assert len(rows) > 32
    assert rows <= set(log["a"])


def test_up_without_the_data_tests_the_models_on_a_synthetic_input(node, up):
    rows, _ = up(node)
    assert len(rows) == 1


# --- Withheld values in a model's files -------------------------------------------------------------------------------


def test_withheld_values_stay_here_although_the_data_is_absent(shop, tmp_path, up):
    folder = shutil.copytree(shop.folder, tmp_path / "shop")
    (folder / "neighbor_model.py").write_text("def large(x):\n    return 1.0 * (x[:, 0] > 0)\n")
    edit(folder, models={"large": "neighbor_model:large"}, timings={"large": {"core": {1: "1 ms"}}}, students=False)
    np.save(folder / "neighbors.npy", FRAME.to_numpy()[:50])
    (folder / ".coeignore").write_text("saved-data\n")
    coe.open(folder).check()
    shutil.rmtree(folder / "saved-data")

    with pytest.raises(coe.InvalidInput, match="neighbors.npy: holds an array with 50 rows of the data"):
        up(folder)

    (folder / ".coeignore").write_text("saved-data\n!neighbors.npy\n")
    assert "neighbors.npy is deployed with an array" in up(folder)[1]


def test_rows_that_were_withheld_after_the_check_stop_only_an_upload(node, up):
    (node / ".coeignore").write_text("saved-data\n")

    with pytest.raises(coe.InvalidInput, match="cannot be searched for its values.*run `coe check"):
        up(node)
    assert len(coe.open(node).predict(FRAME)) == len(FRAME)
