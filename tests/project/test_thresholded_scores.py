"""Models with one output and a `threshold`: their answers are the side of the cut, and their scores are their own."""

from __future__ import annotations

import json
from pathlib import Path

import catboost
import lightgbm
import numpy as np
import pandas as pd
import pytest
import skops.io
import xgboost
from skl2onnx import to_onnx
from sklearn.ensemble import RandomForestRegressor
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import coe
from coe.errors import InvalidInput
from coe.members.base import make_runner
from coe.members.scores import ScoreCut, model_scores
from coe.members.students.recipe import TrainingSet
from coe.members.students.word_overlap import WordOverlap
from coe.types.pool import Column

pytestmark = pytest.mark.slow

ROWS = pd.DataFrame(np.random.default_rng(0).normal(size=(2400, 3)).astype(np.float32), columns=["a", "b", "c"])
RISK = np.exp(ROWS.a / 2 + ROWS.b / 2)
TRAIN = ROWS[:400], RISK[:400]
FRESH = ROWS[400:700].astype(float)
QUIET = {"iterations": 20, "verbose": 0, "thread_count": 1, "allow_writing_files": False}


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def project(entry, rows=FRESH, more="students: false\n", data="rows.csv"):
    rows.to_csv("rows.csv", index=False)
    Path("coe.yaml").write_text(
        f"models:\n  large: {{{entry}}}\ndata: {data}\nmachines: [aws/c7i.large]\n"
        f"promise: {{differs: at most 2%, p99: 2 s, load: 200/s}}\n{more}"
    )
    return coe.open(".")


def sklearn_pipeline():
    model = make_pipeline(StandardScaler(), LinearRegression()).fit(*TRAIN)
    skops.io.dump(model, "m.skops")
    return "sklearn: m.skops", model.predict(FRESH)


def lightgbm_file():
    model = lightgbm.LGBMRegressor(objective="poisson", n_estimators=20, n_jobs=1, verbose=-1).fit(*TRAIN)
    model.booster_.save_model("m.txt")
    return "lightgbm: m.txt", model.predict(FRESH)


def xgboost_file():
    model = xgboost.XGBRegressor(objective="reg:gamma", n_estimators=20, n_jobs=1).fit(*TRAIN)
    model.save_model("m.ubj")
    return "xgboost: m.ubj", model.predict(FRESH)


def catboost_file():
    model = catboost.CatBoostRegressor(loss_function="Poisson", **QUIET).fit(*TRAIN)
    model.save_model("m.cbm")
    return "catboost: m.cbm", model.predict(FRESH)


def onnx_graph():
    model = LinearRegression().fit(TRAIN[0].to_numpy(), TRAIN[1])
    Path("m.onnx").write_bytes(to_onnx(model, TRAIN[0].to_numpy()[:1]).SerializeToString())
    return "onnx: m.onnx", model.predict(FRESH.to_numpy())


def function():
    Path("risk_function.py").write_text("def risk(batch):\n    return 1 + batch[:, 0] + batch[:, 1]\n")
    return "function: 'risk_function:risk'", (1 + FRESH.a + FRESH.b).to_numpy()


REGRESSORS = [sklearn_pipeline, lightgbm_file, xgboost_file, catboost_file, onnx_graph, function]


def assert_same_sides_and_scores(opened, expected, threshold, atol=1e-5):
    table = opened.predictions()
    scores = model_scores(opened.pool.member("large"), opened.pool, table.probs[:, 0])

    np.testing.assert_allclose(scores, expected, rtol=1e-4, atol=atol)
    np.testing.assert_array_equal(table.answers[:, 0], expected >= threshold)
    assert 0 < table.answers.mean() < 1


def test_an_xgboost_regressor_reads_its_marker_as_a_missing_value():
    rows = ROWS.assign(a=ROWS.a.where(ROWS.a < 0.5, -999))
    model = xgboost.XGBRegressor(missing=-999, n_estimators=20, n_jobs=1).fit(rows[:400], RISK[:400])
    model.save_model("m.ubj")
    fresh = rows[400:700].astype(float)

    opened = project("xgboost: m.ubj, gaps: -999, threshold: 1.25", fresh)

    assert_same_sides_and_scores(opened, model.predict(fresh), 1.25)


@pytest.mark.parametrize("threshold", [0.9, 1.25])
@pytest.mark.parametrize("save", REGRESSORS)
def test_a_regressor_answers_with_the_side_of_its_own_prediction(save, threshold):
    entry, expected = save()

    assert_same_sides_and_scores(project(f"{entry}, threshold: {threshold}"), expected, threshold)


@pytest.mark.parametrize("save", REGRESSORS)
def test_a_regressor_without_a_threshold_is_refused_with_that_key(save):
    entry, _ = save()

    with pytest.raises(InvalidInput, match="`threshold: "):
        project(entry).predictions()


def test_a_torch_regressor_is_compared_without_a_sigmoid():
    pytest.importorskip("torch")
    Path("sum_module.py").write_text(
        "import torch\n\nclass Sum(torch.nn.Module):\n    def forward(self, x):\n        return x.sum(dim=1)\n"
    )

    opened = project("torch: 'sum_module:Sum', threshold: 0.7, score: raw")

    assert_same_sides_and_scores(opened, FRESH.sum(axis=1).to_numpy(), 0.7)


def test_a_threshold_may_name_the_class_of_high_scores():
    entry, expected = lightgbm_file()

    table = project(f"{entry}, threshold: {{risky: 0.9}}").predictions()

    assert table.classes == ("not risky", "risky")
    np.testing.assert_array_equal(table.answers[:, 0], expected >= 0.9)


def test_a_classifier_cannot_have_a_threshold_above_one():
    skops.io.dump(LogisticRegression().fit(TRAIN[0], TRAIN[1] > 1), "m.skops")

    with pytest.raises(InvalidInput, match="must be a probability above 0 and below 1"):
        project("sklearn: m.skops, threshold: 15").predictions()


def test_students_answer_for_a_regressor_and_a_job_says_whose_score_it_gives():
    model = RandomForestRegressor(40, max_depth=8, random_state=0).fit(*TRAIN)
    skops.io.dump(model, "m.skops")
    timings = "timings:\n  large: {core: {1: 20 ms, 64: 1200 ms}}\n  student-trees: {core: {1: 1 ms, 64: 20 ms}}\n"
    rows = ROWS[400:].astype(float)
    opened = project("sklearn: m.skops, threshold: 1.25", rows, f"students: [trees]\n{timings}")
    assert opened.plan().stats.reach[-1] < 0.3

    coe.score("rows.csv", "scored.parquet", certified=True)

    scored = pd.read_parquet("scored.parquet")
    expected = model.predict(rows)
    by_reference = (scored.model == "large").to_numpy()
    assert set(scored.model) == {"large", "student-trees"}
    np.testing.assert_allclose(scored.model_score[by_reference], expected[by_reference], rtol=1e-5)
    assert scored.model_score[~by_reference].isna().all()
    assert ((scored.answer == "1") != (expected >= 1.25)).mean() <= 0.02


@pytest.fixture
def cross_encoder():
    """Pairs of texts, and the logits of a tiny cross-encoder that sentence-transformers would return as they are."""
    torch = pytest.importorskip("torch")
    transformers = pytest.importorskip("transformers")
    torch.manual_seed(0)
    words = [f"w{number}" for number in range(40)]
    Path("vocab.txt").write_text("\n".join(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *words]))
    tokenizer = transformers.BertTokenizerFast("vocab.txt")
    sizes = {"hidden_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 32}
    config = transformers.BertConfig(vocab_size=45, num_labels=1, initializer_range=0.3, **sizes)
    config.sbert_ce_default_activation_function = "torch.nn.modules.linear.Identity"
    model = transformers.BertForSequenceClassification(config).eval()

    texts = [" ".join(row) for row in np.random.default_rng(0).choice(words, size=(400, 6))]
    pairs = pd.DataFrame({"query": texts[:200], "passage": texts[200:]})
    inputs = tokenizer(texts[:200], texts[200:], return_tensors="pt")
    with torch.no_grad():
        model.classifier.bias += 0.5 - model(**inputs).logits.median() + 1e-3
        logits = model(**inputs).logits[:, 0].numpy()
    model.save_pretrained("ranker")
    tokenizer.save_pretrained("ranker")
    return pairs, logits


def ranker(keys, pairs, more="students: false\n"):
    return project(f"transformers: ranker{keys}", pairs, more, data="{file: rows.csv, text: [query, passage]}")


def test_a_cross_encoders_threshold_is_after_the_sigmoid_unless_its_entry_says_raw(cross_encoder):
    pairs, logits = cross_encoder

    as_in_pipeline = ranker(", threshold: 0.7", pairs)
    assert_same_sides_and_scores(as_in_pipeline, 1 / (1 + np.exp(-logits)), 0.7)
    assert "sentence-transformers returns the raw logit" in " ".join(as_in_pipeline.stages.inputs.notes())

    raw = ranker(", threshold: 0.7, score: raw", pairs)
    assert_same_sides_and_scores(raw, logits, 0.7, atol=1e-4)
    assert raw.stages.inputs.notes() == []


def test_a_cross_encoder_without_a_threshold_is_refused_before_it_runs(cross_encoder):
    with pytest.raises(InvalidInput, match=r"returns a single score.*`threshold: "):
        _ = ranker("", cross_encoder[0]).stages.inputs.pool


def test_a_cross_encoder_gets_students_for_pairs(cross_encoder):
    opened = ranker(", threshold: 0.5, score: raw", cross_encoder[0], more="")

    table = opened.predictions()

    assert table.members == ("student-overlap", "student-int8", "large")
    assert (table.answers[:, 1] == table.answers[:, 2]).mean() > 0.9


def test_the_overlap_student_learns_that_matching_pairs_share_words(tmp_path):
    rng = np.random.default_rng(0)
    passages = rng.choice([f"w{number}" for number in range(300)], size=(400, 8))
    is_match = np.arange(400) % 2
    queries = np.where(is_match[:, None], passages[:, :3], np.roll(passages, 1, axis=0)[:, :3])
    pairs = pd.DataFrame({"query": list(map(" ".join, queries)), "passage": list(map(" ".join, passages))})
    x = np.array([[json.dumps(row).encode()] for row in pairs.to_dict("records")])
    reference = coe.Member(name="large", runner="transformers", weights="ranker", threshold=2.0)
    columns = tuple(Column(name=name, type="str") for name in pairs)
    pool = coe.Pool(classes=("0", "1"), input_shape=(1,), input_dtype="record", columns=columns, members=(reference,))

    WordOverlap().train(TrainingSet(reference, pool, tmp_path, x[:200], is_match[:200], None, None), tmp_path)
    runner = make_runner(
        coe.Member(name="student", **WordOverlap().member_fields(reference, pool, ".")), pool, tmp_path
    )
    runner.load()

    assert (runner.predict(x[200:]).argmax(axis=1) == is_match[200:]).mean() > 0.98


@pytest.mark.parametrize(
    ("threshold", "scores"),
    [
        pytest.param(3.0, [0, 2, 3, 4, 100], id="integers on the cut"),
        pytest.param(300_000.0, [-5e5, 299_999.0, 300_001.0, 4.2e9], id="prices"),
        pytest.param(0.0, [-11.5, -0.001, 0.0, 8.60714], id="logits"),
    ],
)
def test_the_encoding_keeps_the_side_and_the_score(threshold, scores):
    cut = ScoreCut(positive=1, threshold=threshold, is_sigmoid=False, where="model")

    probs = cut.probabilities(np.array(scores))

    assert probs.argmax(axis=1).tolist() == [score >= threshold for score in scores]
    assert cut.scores(probs).tolist() == scores
