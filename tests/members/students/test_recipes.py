"""Each recipe gives an ordinary member that answers like the model it was made from."""

from contextlib import closing

import joblib
import numpy as np
import pandas as pd
import pytest
import skops.io
from sklearn import ensemble
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from coe.io.data import images
from coe.io.data.dataset import read_data
from coe.members.base import make_runner
from coe.members.own_classes import own_classes
from coe.members.shorthand import member_from
from coe.members.students import mlp
from coe.members.students.first_trees import first_trees
from coe.members.students.recipe import Targets, TrainingSet, UnsuitableModel
from coe.members.students.training import load_or_train_students, recipes_for
from coe.types import Member, Pool
from tests.members import tiny_models

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(400, 4)).astype(np.float32)
Y = (X[:, 0] + X[:, 1] > 0).astype(int)


def probabilities(member, pool, folder, x):
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        return runner.predict(x)


def distill(folder, form, x, recipe, **items):
    """Return the probabilities of the reference and of its student, which is trained on the first half of the rows."""
    large = member_from("large", form, folder)
    pool = Pool(classes=("a", "b"), input_shape=x.shape[1:], members=(large,), **items)
    pool = pool.model_copy(update={"classes": own_classes(large, pool, folder, x[:2])})
    theirs, half = probabilities(large, pool, folder, x), len(x) // 2

    def ask(rows):
        probs = probabilities(large, pool, folder, rows)
        return Targets(probs.argmax(axis=1), probs)

    training_set = TrainingSet(large, pool, folder, x[:half], theirs[:half].argmax(axis=1), theirs[:half], ask)
    (student,) = load_or_train_students(
        training_set, "fingerprint", recipes_for(large, pool, [recipe]), lambda *_: None
    )
    return theirs, probabilities(student, pool, folder, x)


def test_first_trees_of_scikit_learn_are_those_of_its_own_stages():
    for model in (
        ensemble.GradientBoostingClassifier(n_estimators=30),
        ensemble.HistGradientBoostingClassifier(max_iter=30),
    ):
        stages = list(model.fit(X, Y).staged_predict_proba(X))
        np.testing.assert_allclose(first_trees(model).predict_proba(X), stages[4])
        np.testing.assert_allclose(model.predict_proba(X), stages[-1], err_msg="the reference is unchanged")
    forests = [
        make_pipeline(StandardScaler(), ensemble.RandomForestClassifier(n, random_state=0)).fit(X, Y) for n in (30, 3)
    ]
    np.testing.assert_allclose(first_trees(forests[0]).predict_proba(X), forests[1].predict_proba(X))
    with pytest.raises(UnsuitableModel):
        first_trees(LogisticRegression().fit(X, Y))


@pytest.mark.parametrize("library", ["lightgbm", "xgboost", "catboost"])
def test_first_trees_of_a_library_are_its_own_first_iterations(tmp_path, library):
    if library == "lightgbm":
        model = pytest.importorskip(library).LGBMClassifier(n_estimators=30, verbose=-1).fit(X, Y)
        model.booster_.save_model(tmp_path / (file := "large.txt"))
        expected = model.booster_.predict(X, num_iteration=5)
    elif library == "xgboost":
        model = pytest.importorskip(library).XGBClassifier(n_estimators=30).fit(X, Y)
        model.save_model(tmp_path / (file := "large.ubj"))
        expected = model.predict_proba(X, iteration_range=(0, 5))[:, 1]
    else:
        model = pytest.importorskip(library).CatBoostClassifier(30, verbose=False, allow_writing_files=False).fit(X, Y)
        model.save_model(str(tmp_path / (file := "large.cbm")))
        expected = model.predict_proba(X, ntree_end=5)[:, 1]
    np.testing.assert_allclose(distill(tmp_path, file, X, "first-trees")[1][:, 1], expected, atol=1e-5)


def test_first_trees_of_a_pickled_model_are_no_pickle(tmp_path):
    large, small = (ensemble.RandomForestClassifier(n, random_state=0).fit(X, Y) for n in (30, 3))
    joblib.dump(large, tmp_path / "forest.joblib")
    ours = distill(tmp_path, {"joblib": "forest.joblib"}, X, "first-trees")[1]
    np.testing.assert_allclose(ours, small.predict_proba(X), atol=1e-6)
    assert (tmp_path / "coe-students/first-trees/model.skops").exists()


@pytest.mark.parametrize("recipe", ["mlp", "trees"])
def test_tables_with_categories_and_missing_values_are_learned(tmp_path, monkeypatch, recipe):
    monkeypatch.setattr(mlp, "SYNTHETIC_ROWS", 1500)
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"size (m)": X[:, 0], "city": rng.choice(["Köln", "Lima", None], 400), "new": X[:, 1] > 0})
    frame.loc[::9, "size (m)"] = np.nan
    frame.to_csv(tmp_path / "rows.csv", index=False)
    (tmp_path / "rule.py").write_text(
        "def predict(rows):\n    return [[0.1, 0.9] if r['city'] == 'Köln' or r['new'] else [0.9, 0.1] for r in rows]\n"
    )
    rows = read_data(tmp_path / "rows.csv", needs_labels=False, sample="traffic")
    theirs, ours = distill(tmp_path, "rule:predict", rows.x, recipe, input_dtype="record", columns=rows.columns)
    assert (theirs.argmax(axis=1) == ours.argmax(axis=1)).mean() > 0.97


@pytest.mark.parametrize(("recipe", "max_error"), [("int8", 0.02), ("tokens", None), ("ngrams", None)])
def test_students_of_a_text_transformer(tmp_path, recipe, max_error):
    tiny_models.saved(tmp_path / "large")
    x = np.array(tiny_models.texts(300), dtype=object)[:, None]
    theirs, ours = distill(tmp_path, "large", x, recipe, input_dtype="text")
    error, constant = np.abs(theirs - ours).mean(), np.abs(theirs - theirs.mean(axis=0)).mean()
    assert error < min(constant, max_error or 1)


def test_an_int8_answer_does_not_depend_on_its_batch(tmp_path):
    tiny_models.saved(tmp_path / "large")
    x = np.array(tiny_models.texts(60), dtype=object)[:, None]
    together = distill(tmp_path, "large", x, "int8", input_dtype="text")[1]
    student = Member(name="s", runner="encoder", weights="coe-students/int8")
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(student,))
    np.testing.assert_allclose(probabilities(student, pool, tmp_path, x[7:8]), together[7:8], atol=1e-6)


def test_image_networks_in_int8(tmp_path):
    (tmp_path / "small_net.py").write_text(
        "import torch\nfrom torch import nn\n\ndef net():\n    torch.manual_seed(0)\n"
        "    return nn.Sequential(nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(144, 3))\n"
    )
    x = np.random.default_rng(0).normal(size=(80, 3, 8, 8)).astype(np.float32)
    theirs, ours = distill(tmp_path, {"torch": "small_net:net"}, x, "int8")
    assert 0 < np.abs(theirs - ours).mean() < 0.01
    tiny_models.vit(hub := tmp_path / "hub" / "large")
    files = np.array([images.made_up(number) for number in range(16)], dtype=object)[:, None]
    theirs, ours = distill(hub.parent, "large", files, "int8", input_dtype="picture")
    assert 0 < np.abs(theirs - ours).mean() < 0.1


def test_the_int8_student_of_a_torch_model_preprocesses_photos_like_it(tmp_path):
    (tmp_path / "photo_net.py").write_text(
        "import torch\nfrom torch import nn\n\ndef net():\n    torch.manual_seed(0)\n"
        "    return nn.Sequential(nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(144, 3))\n"
    )
    entry = {"torch": "photo_net:net", "resize": 40, "crop": 8, "mean": 0.5, "std": 0.25}
    files = np.array([images.made_up(number % 4) for number in range(8)], dtype=object)[:, None]

    theirs, ours = distill(tmp_path, entry, files, "int8", input_dtype="picture")

    assert 0 < np.abs(theirs - ours).max() < 0.01


def test_int8_is_calibrated_in_the_layout_that_the_graph_reads(tmp_path):
    import torch

    from coe.members.engines.base import Network
    from coe.members.engines.exported import export

    torch.manual_seed(0)
    layers = torch.nn.Sequential(torch.nn.Conv2d(1, 4, 3), torch.nn.Flatten(), torch.nn.Linear(144, 3))
    channels_last = Network(layers, lambda module, inputs: module(inputs["input"].permute(0, 3, 1, 2)))
    x = np.random.default_rng(0).normal(size=(80, 8, 8)).astype(np.float32)
    export(channels_last, {"input": x[:2, ..., None]}, tmp_path / "large.onnx")
    theirs, ours = distill(tmp_path, "large.onnx", x, "int8")
    assert 0 < np.abs(theirs - ours).mean() < 0.01


@pytest.mark.network
def test_a_sentence_encoder_learns_a_hosted_models_answers_from_other_words(tmp_path):
    about = [["refund", "invoice", "payment", "charge", "bill"], ["wifi", "router", "laptop", "printer", "modem"]]
    x = np.array(
        [f"{start} my {word}" for words in about for word in words for start in ("Help with", "About")], dtype=object
    )
    large = member_from("large", {"openai": "gpt-4o"}, tmp_path)
    pool = Pool(classes=("billing", "never", "technical"), input_shape=(1,), input_dtype="text", members=(large,))
    training_set = TrainingSet(large, pool, tmp_path, x[:, None], np.repeat([0, 2], 10), None, None)
    (student,) = load_or_train_students(
        training_set, "fingerprint", recipes_for(large, pool, ["minilm"]), lambda *_: None
    )
    if isinstance(student, str):
        pytest.skip(f"the Hugging Face hub cannot be reached: {student}")
    answers = probabilities(
        student, pool, tmp_path, np.array([["I paid too much money"], ["the computer will not start"]])
    )
    assert answers.argmax(axis=1).tolist() == [0, 2]
    assert not answers[:, 1].any()


def test_a_linear_model_has_no_first_trees_and_that_is_not_tried_again(tmp_path):
    skops.io.dump(LogisticRegression().fit(X, Y), tmp_path / "large.skops")
    large = member_from("large", "large.skops", tmp_path)
    pool = Pool(classes=("0", "1"), input_shape=(4,), members=(large,))
    steps = []
    for _ in range(2):
        recipes = recipes_for(large, pool, ["first-trees"])
        assert not list(
            load_or_train_students(
                TrainingSet(large, pool, tmp_path, X, Y, None, None), "a", recipes, lambda *step: steps.append(step)
            )
        )
    assert len(steps) == 2, "its start and its end"


def test_an_unexpected_training_error_is_logged_with_its_traceback(tmp_path, monkeypatch, caplog):
    skops.io.dump(LogisticRegression().fit(X, Y), tmp_path / "large.skops")
    large = member_from("large", "large.skops", tmp_path)
    pool = Pool(classes=("0", "1"), input_shape=(4,), members=(large,))
    data = TrainingSet(large, pool, tmp_path, X, Y, None, None)
    monkeypatch.setattr(mlp.Mlp, "train", lambda *_: 1 / 0)

    (note,) = load_or_train_students(data, "fingerprint", [mlp.Mlp()], lambda *_: None)

    assert "was not trained (ZeroDivisionError)" in note
    assert "Traceback" in caplog.text
