"""Every entrance runs the same check of a model, and a refusal of an order names the model that is wrong."""

import json
import re

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.errors import InvalidInput
from coe.members.checks import batch_effects, model_check
from coe.members.checks.model_check import CheckedModels
from coe.project import cache
from coe.project.stages import predictions
from coe.project.stages.error_budget import recorded_attempts

pytestmark = pytest.mark.slow

ROWS = pd.DataFrame(np.random.default_rng(0).normal(size=(1200, 2)).round(4), columns=["a", "b"])
LABELED = ROWS.assign(label=np.where(ROWS.a > 0, "spam", "ham"))
DIFFERS = "differs: at most 5% from large"
MODELS = """
import numpy as np

def chance(score):
    return 1 / (1 + np.exp(-8 * score.astype(float)))

def ordered(x, columns=(0, 1)):
    return np.column_stack([1 - chance(x[:, 0]), chance(x[:, 0])])[:, columns]

def inverted(x, columns=(0, 1)):
    return ordered(x)[:, ::-1][:, columns]

def named(x):
    return [{"ham": ham, "spam": spam} for ham, spam in ordered(x)]

def centered(x):
    return named(x - x.mean(axis=0))

def threat_first(x, columns=(0, 1)):
    return chance(x - 0.5)[:, columns]

def toxic_first(x, columns=(0, 1)):
    return threat_first(x)[:, ::-1][:, columns]

def named_labels(x):
    return [{"threat": threat, "toxic": toxic} for threat, toxic in threat_first(x)]

def reordered(x, name, order):
    return globals()[name](x, order)
"""


@pytest.fixture
def project(tmp_path):
    """Return a function that writes a project and opens it. A model is a function's name, or its whole entry."""
    (tmp_path / "checked_models.py").write_text(MODELS)
    ROWS.to_csv(tmp_path / "table.csv", index=False)

    def open_with(models, rows=ROWS, data=None, guarantee=DIFFERS, **keys):
        settings = {
            "models": {name: f"checked_models:{m}" if isinstance(m, str) else m for name, m in models.items()},
            "data": {"file": "rows.csv", **(data or {})},
            "machines": ["aws/c7i.xlarge"],
            "timings": {name: {"core": {1: "50 ms" if name == "large" else "0.1 ms"}} for name in models},
            "promise": yaml.safe_load(f"{{{guarantee}, p99: 5 s, load: 20/s}}"),
            "students": False,
        }
        rows.to_csv(tmp_path / "rows.csv", index=False)
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings | keys, sort_keys=False))
        return coe.open(tmp_path)

    return open_with


def score(opened, **options):
    folder = opened.folder
    coe.score(folder / "table.csv", folder / "scored.csv", project=folder, differs="5% from large", **options)
    return pd.read_csv(folder / "scored.csv").answer


def refusal(call):
    with pytest.raises(InvalidInput) as error:
        call()
    return str(error.value)


def with_columns(function, remedy):
    """Return the entry of a function whose columns are reordered as a remedy says."""
    order = json.loads(re.search(r"\[:, (\[.*?\])\]", remedy)[1])
    return {"function": "checked_models:reordered", "options": {"name": function, "order": order}}


def answers_of(opened, model):
    table = opened.predictions()
    names = np.array(table.classes)[table.answers[:, table.members.index(model)]]
    return names[np.argsort(table.items.astype(int))]


def proposed_data(message):
    return next(yaml.safe_load(part)["data"] for part in message.split("`") if part.startswith("data: {"))


# --- The entrances ---


def test_nothing_else_builds_checked_models():
    with pytest.raises(TypeError, match="only `check_models`"):
        CheckedModels(None, ())


@pytest.mark.parametrize(
    ("models", "rows", "complaint"),
    [
        ({"small": "ordered", "large": "inverted"}, LABELED, "model 'large': identifies its classes by position"),
        ({"small": "named", "large": "inverted"}, ROWS, "model 'large': identifies its classes by position"),
        ({"small": "inverted", "large": "named"}, ROWS, "model 'small': identifies its classes by position"),
        ({"small": "ordered", "large": "inverted"}, ROWS, "disagree on the order of their classes"),
        ({"small": "named", "large": "centered"}, ROWS, "model 'large': must answer a row alike"),
    ],
)
def test_a_job_is_refused_as_the_project_is_and_also_when_it_resumes(project, models, rows, complaint):
    opened = project(models, rows, {"classes": ["ham", "spam"]})

    assert complaint in refusal(opened.predictions)
    for _ in range(2):
        assert complaint in refusal(lambda: score(opened))


def test_a_job_reads_the_labels_of_a_table_that_is_the_projects_data(project, tmp_path):
    project({"large": "inverted"}, LABELED, {"classes": ["ham", "spam"]})

    message = refusal(lambda: coe.score(tmp_path / "rows.csv", tmp_path / "scored.csv", project=tmp_path))

    assert "model 'large': identifies its classes by position" in message


def test_a_job_asks_for_an_order_that_too_few_labels_confirm(project):
    opened = project({"large": "ordered"}, LABELED.assign(label=LABELED.label.where(LABELED.index < 6)))

    option, classes = refusal(lambda: score(opened)).split()[-2:]

    assert option == "--classes"
    assert (score(opened, classes=classes.split(",")) == LABELED.label).all()


def test_the_function_predict_checks_its_models(project):
    opened = project({"small": "named", "large": "centered"}, LABELED, guarantee="accuracy: within 5% of large")

    assert "must answer a row alike" in refusal(lambda: coe.predict(opened.pool, opened.folder, opened.data))


def test_a_job_finds_that_zeros_were_missing_in_training(project, tmp_path):
    import scipy.sparse
    import xgboost

    rows = ROWS.assign(a=ROWS.a.abs().where(ROWS.b > 0, 0.0) + (ROWS.b > 0))
    labels = ((rows.a == 0) | (rows.a > 1.7)).astype(int)
    training = xgboost.DMatrix(scipy.sparse.csr_matrix(rows.assign(b=0.0).to_numpy()), labels)
    xgboost.train({"objective": "binary:logistic", "nthread": 1}, training, 10).save_model(tmp_path / "large.json")
    opened = project({"large": {"xgboost": "large.json"}}, rows.assign(label=labels))
    rows.to_csv(tmp_path / "table.csv", index=False)

    message = refusal(lambda: score(opened))

    assert "seems to have been trained on a sparse matrix" in message

    corrected = project(yaml.safe_load(message.split("`")[1]), rows.assign(label=labels))
    assert (score(corrected) == labels).mean() > 0.98


# --- Cached outputs ---


def test_cached_outputs_of_an_earlier_release_do_not_skip_a_new_test(project, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(cache, "release_id", lambda: "earlier")
        earlier.setattr(batch_effects, "refuse_batch_effects", lambda *_: None)
        opened = project({"small": "named", "large": "centered"}, data={"classes": ["ham", "spam"]})
        opened.predictions()

    assert "must answer a row alike" in refusal(coe.open(opened.folder).predictions)


def test_a_passed_check_loads_no_model_again(project, monkeypatch):
    opened = project({"small": "named", "large": "ordered"}, data={"classes": ["ham", "spam"]})
    opened.predictions()
    monkeypatch.setattr(model_check, "make_runner", None)
    monkeypatch.setattr("coe.members.checks.evidence.make_runner", None)

    assert list(coe.open(opened.folder).stages.predictions.notes())


def test_stating_the_order_of_labels_keeps_the_certificate(project, monkeypatch):
    models = {"small": "threat_first", "large": "threat_first"}
    keys = {"multi_label": ["threat", "toxic"]}
    with monkeypatch.context() as earlier:
        for module in (cache, predictions):
            earlier.setattr(module, "release_id", lambda: "earlier")
        earlier.setattr(model_check, "check_label_order", lambda _: None)
        opened = project(models, **keys)
        cascades = opened.cascades()
        attempts = recorded_attempts(opened.cache)

    data = proposed_data(refusal(coe.open(opened.folder).cascades))

    assert "small" in cascades[0].members
    assert project(models, data=data, **keys).cascades() == cascades
    assert recorded_attempts(opened.cache) == attempts


# --- Which model is wrong ---


@pytest.mark.parametrize("wrong", ["small", "large"])
def test_without_labels_one_row_decides_which_model_is_corrected(project, wrong):
    models = {"small": "ordered", "large": "ordered", wrong: "inverted"}
    data = {"classes": ["ham", "spam"]}
    message = refusal(project(models, data=data).predictions)

    item = int(re.search(r"the item '(\d+)'", message)[1])
    model, remedy = re.search(rf"If it is '{LABELED.label[item - 1]}', correct (\w+): (.*)", message).groups()
    corrected = project(models | {model: with_columns(models[model], remedy)}, data=data)

    assert model == wrong
    assert all((answers_of(corrected, name) == LABELED.label).all() for name in models)


@pytest.mark.parametrize("wrong", ["small", "large"])
def test_a_third_model_that_names_its_classes_decides(project, wrong):
    models = {"small": "ordered", "third": "named", "large": "ordered", wrong: "inverted"}

    message = refusal(project(models, data={"classes": ["ham", "spam"]}).predictions)

    assert message.startswith(f"model '{wrong}': identifies its classes by position")


@pytest.mark.parametrize("wrong", ["small", "large"])
def test_the_remedy_for_a_model_file_leaves_the_other_model_alone(project, tmp_path, wrong):
    import skops.io
    from sklearn.tree import DecisionTreeClassifier

    for name in ("small", "large"):
        numbers = ((ROWS.a > 0) != (name == wrong)).astype(int)
        skops.io.dump(DecisionTreeClassifier(max_depth=1).fit(ROWS.to_numpy(), numbers), tmp_path / f"{name}.skops")
    models = {"small": {"sklearn": "small.skops"}, "large": {"sklearn": "large.skops", "classes": ["ham", "spam"]}}
    message = refusal(project(models).predictions)

    remedy = re.search(rf"correct {wrong}: .*", message)[0]
    entry = yaml.safe_load(re.search(rf"{wrong}: \{{.*?\}}", remedy)[0])
    corrected = project(models | entry, data=proposed_data(remedy) if "data:" in remedy else None)

    assert all((answers_of(corrected, name) == LABELED.label).all() for name in models)


# --- Several labels ---

THRESHOLDS = {"toxic": 0.5, "threat": 0.5}
HAS_THREAT = ROWS.a >= 0.5


def finds_threats(opened, model):
    return (np.char.find(answers_of(opened, model), "threat") >= 0).tolist() == HAS_THREAT.tolist()


def test_the_order_of_multi_label_outputs_is_never_guessed(project):
    opened = project({"large": "toxic_first"}, multi_label=THRESHOLDS)

    message = refusal(opened.predictions)

    assert "data.classes: must list the labels in the order of large's outputs" in message
    assert "--classes: must list the labels" in refusal(lambda: score(opened))
    assert finds_threats(
        project({"large": "toxic_first"}, data=proposed_data(message), multi_label=THRESHOLDS), "large"
    )


@pytest.mark.parametrize("data", [None, {"classes": ["toxic", "threat"]}], ids=["unstated", "stated wrongly"])
def test_a_model_that_names_its_labels_shows_the_order(project, data):
    models = {"small": "named_labels", "large": "threat_first"}

    proposed = proposed_data(refusal(project(models, data=data, multi_label=THRESHOLDS).predictions))

    assert finds_threats(project(models, data=proposed, multi_label=THRESHOLDS), "large")


@pytest.mark.parametrize("wrong", ["small", "large"])
def test_two_multi_label_models_that_disagree_are_both_named(project, wrong):
    models = {"small": "toxic_first", "large": "toxic_first", wrong: "threat_first"}
    keys = {"data": {"classes": ["toxic", "threat"]}, "multi_label": THRESHOLDS}

    remedy = re.search(rf"correct {wrong}: .*", refusal(project(models, **keys).predictions))[0]
    corrected = project(models | {wrong: with_columns("threat_first", remedy)}, **keys)

    assert all(finds_threats(corrected, name) for name in models)


def test_names_or_labels_need_no_stated_order(project):
    labeled = ROWS.assign(label_toxic=(ROWS.b >= 0.5).astype(int), label_threat=HAS_THREAT.astype(int))
    with_labels = {"guarantee": "accuracy: within 5% of large", "multi_label": True}

    assert finds_threats(project({"large": "named_labels"}, multi_label=THRESHOLDS), "large")
    assert finds_threats(project({"large": "toxic_first"}, labeled, **with_labels), "large")
    assert finds_threats(project({"large": "toxic_first"}, labeled, multi_label=True), "large")
    assert "which the data does not confirm" in refusal(
        project({"large": "toxic_first"}, labeled, **with_labels | {"multi_label": ["toxic"]}).predictions
    )
