"""A model whose files do not say how its inputs or outputs are meant is refused, and each proposed key works."""

import json
import pickle
import re
from pathlib import Path

import numpy as np
import pytest

pytest.importorskip("torch", reason="needs pip install '.[torch]'")
import onnx
import pandas as pd
import xgboost
from onnx import helper

import coe
from coe.errors import InvalidInput

pytestmark = pytest.mark.slow

RNG = np.random.default_rng(0)
ROWS = pd.DataFrame(RNG.normal(size=(1000, 3)).astype(np.float32).astype(float), columns=["a", "b", "c"])
SUMS = ROWS.sum(axis=1).to_numpy()
SIGMOIDS = 1 / (1 + np.exp(-SUMS))
NETWORKS = """
import torch

class Sum(torch.nn.Module):
    def forward(self, x):
        return x.sum(dim=1)

class Probability(torch.nn.Module):
    def forward(self, x):
        return torch.sigmoid(x.sum(dim=1))

class TwoLogits(torch.nn.Module):
    def forward(self, x):
        return torch.stack([0 * x[:, 0], x.sum(dim=1)], dim=1)
"""
SUM = "torch: 'summing_networks:Sum'"


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("summing_networks.py").write_text(NETWORKS)


def answers(entry, rows=ROWS, labels=None):
    """Return the model's answers as numbers. Without labels, the guarantee is `differs`."""
    (rows if labels is None else rows.assign(label=labels.astype(int))).to_csv("rows.csv", index=False)
    guarantee = "differs: at most 2%" if labels is None else "accuracy: within 2% of m"
    Path("coe.yaml").write_text(
        f"models:\n  m: {{{entry}}}\ndata: {{file: rows.csv, classes: [0, 1]}}\nstudents: false\n"
        f"machines: [aws/c7i.large]\npromise: {{{guarantee}, p99: 2 s, load: 20/s}}\n"
    )
    return coe.open(".").predictions().answers[:, 0].tolist()


def proposed_keys(entry, rows=ROWS, labels=None):
    with pytest.raises(InvalidInput, match="must say") as refusal:
        answers(entry, rows, labels)
    return re.findall("`(.*?)`", refusal.value.problems[0].remedy)


# --- A network's single output ---


def summing_graph():
    weights = onnx.numpy_helper.from_array(np.ones((3, 1), np.float32), "weights")
    x, y = (helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, [None, n]) for name, n in (("x", 3), ("y", 1)))
    graph = helper.make_graph([helper.make_node("MatMul", ["x", "weights"], ["y"])], "sum", [x], [y], [weights])
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9), "m.onnx")
    return "onnx: m.onnx"


@pytest.mark.parametrize("network", [lambda: SUM, summing_graph], ids=["torch", "onnx"])
def test_a_single_output_needs_its_scale_without_labels(network):
    entry = f"{network()}, threshold: 0.7"

    for_regressor, for_logit = proposed_keys(entry)

    assert answers(f"{entry}, {for_regressor}") == (SUMS >= 0.7).tolist()
    assert answers(f"{entry}, {for_logit}") == (SIGMOIDS >= 0.7).tolist()


def test_the_remedy_for_a_logit_keeps_a_threshold_on_the_first_class():
    _, for_logit = proposed_keys(f"{SUM}, threshold: {{0: 0.7}}")

    assert answers(f"{SUM}, {for_logit}") == (1 - SIGMOIDS < 0.7).tolist()


def test_the_labels_of_a_regressor_do_not_confirm_a_logit():
    labels = SUMS + RNG.normal(0, 0.5, len(SUMS)) >= 0.7

    assert proposed_keys(f"{SUM}, threshold: 0.7", labels=labels)[0] == "score: raw"


def test_labels_confirm_a_logit_although_its_threshold_lowers_the_accuracy():
    labels = RNG.random(len(SUMS)) < SIGMOIDS

    assert answers(f"{SUM}, threshold: 0.15", labels=labels) == (SIGMOIDS >= 0.15).tolist()


@pytest.mark.parametrize("module", ["Probability", "TwoLogits"])
def test_other_networks_need_no_scale(module):
    assert answers(f"torch: 'summing_networks:{module}', threshold: 0.7") == (SIGMOIDS >= 0.7).tolist()


# --- XGBoost's number for missing values ---

IS_UNKNOWN = (ROWS.c > 0.5).to_numpy()


def boosted(marker, missing=np.nan):
    """Save a model whose feature `a` has a marker, and return its rows and answers."""
    rows = ROWS[["a", "b"]].assign(a=ROWS.a.abs().mask(IS_UNKNOWN, marker))
    labels = IS_UNKNOWN | (rows.a > 1).to_numpy()
    model = xgboost.XGBClassifier(n_estimators=5, max_depth=2, missing=missing, n_jobs=1)
    model.fit(rows, labels if missing == marker else IS_UNKNOWN).save_model("m.json")
    return rows, model.predict(rows)


@pytest.mark.parametrize("has_labels", [False, True])
@pytest.mark.parametrize("columns", ["", ", columns: [a, b]"], ids=["numbers", "records"])
def test_a_marker_that_was_missing_in_training_needs_its_key(has_labels, columns):
    rows, own = boosted(-999, missing=-999)
    labels = own if has_labels else None

    as_missing, _ = proposed_keys(f"xgboost: m.json{columns}", rows, labels)

    assert answers(f"xgboost: m.json{columns}, {as_missing}", rows, labels) == own.tolist()


def test_a_pickled_booster_needs_its_marker_although_a_pickled_estimator_has_it():
    rows, own = boosted(-999, missing=-999)
    Path("m.pkl").write_bytes(pickle.dumps(xgboost.Booster(model_file="m.json")))

    as_missing, _ = proposed_keys("joblib: m.pkl", rows)

    assert answers(f"joblib: m.pkl, {as_missing}", rows) == own.tolist()

    estimator = xgboost.XGBClassifier(n_estimators=5, missing=-999, n_jobs=1).fit(rows, own)
    Path("m.pkl").write_bytes(pickle.dumps(estimator))

    assert answers("joblib: m.pkl", rows) == estimator.predict(rows).tolist()
    with pytest.raises(InvalidInput, match="option gaps is only for a Booster"):
        answers(f"joblib: m.pkl, {as_missing}", rows)


def test_a_marker_that_was_a_number_needs_its_key_only_without_labels():
    rows, own = boosted(-999)

    _, as_number = proposed_keys("xgboost: m.json", rows)

    assert answers(f"xgboost: m.json, {as_number}", rows) == own.tolist()
    assert answers("xgboost: m.json", rows, own) == own.tolist()


def test_minus_one_is_a_number_unless_labels_show_otherwise():
    rows, own = boosted(-1)
    assert answers("xgboost: m.json", rows) == own.tolist()

    rows, own = boosted(-1, missing=-1)
    assert proposed_keys("xgboost: m.json", rows, own)[0] == "gaps: -1"


@pytest.mark.parametrize("name", ["old.json", "old.ubj"])
def test_a_marker_that_the_file_states_is_used(name):
    rows, own = boosted(-999, missing=-999)
    booster = xgboost.Booster(model_file="m.json")
    booster.set_attr(scikit_learn=json.dumps({"_estimator_type": "classifier", "missing": -999.0}))
    booster.save_model(name)

    assert answers(f"xgboost: {name}", rows) == own.tolist()


# --- A pool that the caller has built ---


def pool_answers(rows, labels, **member):
    rows.assign(label=labels.astype(int)).to_csv("rows.csv", index=False)
    pool = coe.Pool(classes=("0", "1"), input_shape=(rows.shape[1],), members=(coe.Member(name="m", **member),))
    return coe.predict(pool, ".", coe.read_data("rows.csv")).answers[:, 0].tolist()


def test_a_pool_needs_the_scale_of_a_single_output():
    member = {"runner": "torch", "model": "summing_networks:Sum", "threshold": 0.7}
    labels = SUMS >= 0.7

    with pytest.raises(InvalidInput, match="must say what its threshold is compared with"):
        pool_answers(ROWS, labels, **member)
    assert pool_answers(ROWS, labels, **member, score="raw") == labels.tolist()


@pytest.mark.parametrize("is_in_file", [False, True])
def test_a_pool_needs_the_marker_of_missing_values(is_in_file):
    rows, own = boosted(-999, missing=-999)
    if is_in_file:
        booster = xgboost.Booster(model_file="m.json")
        booster.set_attr(scikit_learn=json.dumps({"_estimator_type": "classifier", "missing": -999.0}))
        booster.save_model("m.json")

    with pytest.raises(InvalidInput, match="as in training.*`gaps: -999" if is_in_file else "must say whether -999"):
        pool_answers(rows, own, runner="xgboost", weights="m.json")
    assert pool_answers(rows, own, runner="xgboost", weights="m.json", options={"gaps": -999}) == own.tolist()
