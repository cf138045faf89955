"""Tiny models of every kind, saved as the guide says, with the answers that their own libraries give.

Libraries are imported where they are needed, since the served journeys also run without torch and boosted trees.
"""

from __future__ import annotations

import pickle
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import skops.io
from sklearn.compose import make_column_transformer
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.multiclass import OneVsRestClassifier
from sklearn.pipeline import Pipeline, make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

import coe
from coe.io.storage.files import write_predictions
from coe.members.students.logistic import logistic_regression
from tests.journeys.rows import CITIES, LABELS, NUMBERS, TRAINING, WORDS, Rows

TRAINING_ROWS = {"small": slice(0, 45), "other": slice(45, 90), "large": TRAINING}
FUNCTION = """\
import pickle
from pathlib import Path

import numpy as np
import pandas as pd

MODEL = pickle.loads(Path(__file__).with_suffix(".bin").read_bytes())


def predict(batch):
    return MODEL.predict_proba({inputs})
"""
FUNCTION_INPUTS = {
    "numbers": "pd.DataFrame(batch, columns=MODEL.feature_names_in_)",
    "records": "pd.DataFrame(batch).fillna(np.nan)",
    "text": "np.ravel(batch)",
    "images": "batch.reshape(len(batch), -1)",
}


@dataclass(frozen=True)
class SavedModel:
    """A model's entry in `coe.yaml`, and its class index for every row."""

    entry: str | dict[str, Any]
    answers: np.ndarray


def save_models(kind: str, rows: Rows, folder: Path, *, can_gain: bool = False) -> dict[str, SavedModel]:
    """Train two cheap models and the reference model `large`, and save them in a folder.

    With `can_gain`, half of one class is mislabeled for `large`, so that a cascade can be more accurate.
    """
    training = {name: rows[part] for name, part in TRAINING_ROWS.items()}
    if can_gain:
        y = training["large"].y
        is_mislabeled = (y == y.max()) & (np.arange(len(y)) % 2 == 0)
        training["large"] = replace(training["large"], y=y - is_mislabeled)

    cheap_kind = "sklearn" if kind in ("hosted", "transformers") else kind
    return {
        name: SAVERS[kind if name == "large" else cheap_kind](training[name], rows, folder / name) for name in training
    }


def _is_mislabeled(training: Rows, rows: Rows) -> bool:
    return bool((training.y != rows.y[training.positions]).any())


def _pipeline_inputs(rows: Rows) -> Any:
    if rows.inputs == "images":
        return rows.x.reshape(len(rows.x), -1)
    return rows.x["text"] if rows.inputs == "text" else rows.x


def _fit_pipeline(training: Rows) -> Pipeline:
    steps = {
        "numbers": [StandardScaler()],
        "records": [make_column_transformer((SimpleImputer(), list(NUMBERS)), (OneHotEncoder(), ["city"]))],
        "text": [TfidfVectorizer()],
        "images": [],
    }
    head = logistic_regression(3, max_iter=1000)
    pipeline = make_pipeline(*steps[training.inputs], OneVsRestClassifier(head) if training.is_multi_label else head)
    return pipeline.fit(_pipeline_inputs(training), training.targets)


def _pipeline_answers(pipeline: Pipeline, rows: Rows) -> np.ndarray:
    return rows.answers_of(pipeline.predict_proba(_pipeline_inputs(rows)))


def _with_named_gaps(rows: Rows) -> Rows:
    if rows.inputs != "records":
        return rows
    return Rows(rows.inputs, rows.classes, rows.x.fillna({"city": "missing"}), rows.y, rows.positions)


def _with_categories(rows: Rows) -> Any:
    return rows.x.astype({"city": pd.CategoricalDtype(CITIES)}) if rows.inputs == "records" else rows.x


def _save_sklearn(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    pipeline = _fit_pipeline(training)
    skops.io.dump(pipeline, stem.with_suffix(".skops"))
    return SavedModel(f"{stem.name}.skops", _pipeline_answers(pipeline, rows))


def _save_lightgbm(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    import lightgbm

    model = lightgbm.LGBMClassifier(n_estimators=24, learning_rate=0.3, min_child_samples=5, verbose=-1, n_jobs=1)
    model.fit(_with_categories(training), training.y)
    model.booster_.save_model(stem.with_suffix(".txt"))
    return SavedModel(f"{stem.name}.txt", model.predict(_with_categories(rows)))


def _save_xgboost(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    import xgboost

    model = xgboost.XGBClassifier(n_estimators=24, max_depth=3, enable_categorical=True, n_jobs=1)
    model.fit(_with_categories(training), training.y)
    model.save_model(stem.with_suffix(".ubj"))

    # XGBoost before 3.4 truncates category names that are not ASCII.
    entry = {"xgboost": f"{stem.name}.ubj"} | ({"categories": {"city": CITIES}} if rows.inputs == "records" else {})
    return SavedModel(entry, model.predict(_with_categories(rows)))


def _save_catboost(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    import catboost

    has_categories = rows.inputs == "records"
    model = catboost.CatBoostClassifier(
        24, learning_rate=0.4, depth=3, thread_count=1, verbose=False, allow_writing_files=False
    )
    model.fit(_with_named_gaps(training).x, training.labels, cat_features=["city"] if has_categories else None)
    model.save_model(str(stem.with_suffix(".cbm")))

    entry = {"catboost": f"{stem.name}.cbm"} | ({"gaps": "missing"} if has_categories else {})
    return SavedModel(entry, model.predict_proba(_with_named_gaps(rows).x).argmax(axis=1))


def _linear_layer(pipeline: Pipeline) -> tuple[np.ndarray, np.ndarray]:
    """Return the weights and biases of a layer from inputs to logits. Two classes have a single logit."""
    heads = getattr(pipeline[-1], "estimators_", [pipeline[-1]])
    weights = np.vstack([head.coef_ for head in heads])
    biases = np.hstack([head.intercept_ for head in heads])
    if len(pipeline) > 1:
        weights = weights / pipeline[0].scale_
        biases = biases - weights @ pipeline[0].mean_
    return weights.astype(np.float32), biases.astype(np.float32)


def _save_onnx(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    from skl2onnx import convert_sklearn
    from skl2onnx.common.data_types import FloatTensorType, StringTensorType

    pipeline = _fit_pipeline(_with_named_gaps(training))
    entry = {"onnx": f"{stem.name}.onnx"}
    if rows.inputs == "images":
        graph = _image_graph(*_linear_layer(pipeline), rows.x.shape[1:])
        if _is_mislabeled(training, rows):
            entry["white"] = 1  # an inferred normalization would undo its bias
    elif rows.inputs == "records":
        columns = [(name, FloatTensorType([None, 1])) for name in NUMBERS]
        graph = convert_sklearn(pipeline, initial_types=[*columns, ("city", StringTensorType([None, 1]))])
        entry["gaps"] = "missing"
    else:
        graph = convert_sklearn(pipeline, initial_types=[("x", FloatTensorType([None, len(NUMBERS)]))])

    stem.with_suffix(".onnx").write_bytes(graph.SerializeToString())
    return SavedModel(entry, _pipeline_answers(pipeline, _with_named_gaps(rows)))


def _image_graph(weights: np.ndarray, biases: np.ndarray, shape: tuple[int, ...]) -> Any:
    from onnx import TensorProto, helper, numpy_helper

    graph = helper.make_graph(
        [
            helper.make_node("Flatten", ["pixels"], ["flat"]),
            helper.make_node("Gemm", ["flat", "weights", "biases"], ["logits"], transB=1),
        ],
        "network",
        [helper.make_tensor_value_info("pixels", TensorProto.FLOAT, ["n", *shape])],
        [helper.make_tensor_value_info("logits", TensorProto.FLOAT, ["n", len(biases)])],
        [numpy_helper.from_array(weights, "weights"), numpy_helper.from_array(biases, "biases")],
    )
    return helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)


def _save_torch(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    import safetensors.torch
    import torch

    pipeline = _fit_pipeline(training)
    weights, biases = _linear_layer(pipeline)
    state = {"1.weight": torch.tensor(weights).contiguous(), "1.bias": torch.tensor(biases)}
    safetensors.torch.save_file(state, stem.with_suffix(".safetensors"))

    layers = f"nn.Flatten(), nn.Linear({weights.shape[1]}, {len(biases)})"
    stem.with_suffix(".py").write_text(f"from torch import nn\n\n\ndef build():\n    return nn.Sequential({layers})\n")
    entry = {"torch": f"{stem.name}:build", "weights": f"{stem.name}.safetensors"}
    return SavedModel(entry, _pipeline_answers(pipeline, rows))


def _save_function(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    pipeline = _fit_pipeline(training)
    stem.with_suffix(".bin").write_bytes(pickle.dumps(pipeline))
    stem.with_suffix(".py").write_text(FUNCTION.format(inputs=FUNCTION_INPUTS[rows.inputs]))

    entry = {"function": f"{stem.name}:predict", "weights": f"{stem.name}.bin"}
    return SavedModel(entry, _pipeline_answers(pipeline, rows))


def _save_recorded(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    rng = np.random.default_rng(training.positions[-1])
    skill = 3.0 if stem.name == "large" else 2.6
    if _is_mislabeled(training, rows):
        skill = 1.2
    odds = np.exp(rng.normal(size=(len(rows.y), len(rows.classes))) + skill * np.eye(len(rows.classes))[rows.y])
    probabilities = odds / odds.sum(axis=1, keepdims=True)

    classes = [str(name) for name in rows.classes]
    table = coe.predictions({stem.name: probabilities}, rows.labels.astype(str), rows.x, classes=classes)
    write_predictions(stem.with_suffix(".npz"), table)
    return SavedModel(f"{stem.name}.npz", probabilities.argmax(axis=1))


def _describe_hosted(training: Rows, rows: Rows, _stem: Path) -> SavedModel:
    """Return an entry without its URL. The mock provider replies with these answers."""
    entry = {"openai": "big", "usd_per_million_prompt_tokens": 10, "usd_per_million_completion_tokens": 10}
    return SavedModel(entry, _pipeline_answers(_fit_pipeline(training), rows))


def _save_transformer(training: Rows, rows: Rows, stem: Path) -> SavedModel:
    import torch
    import transformers

    stem.mkdir()
    vocabulary = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *WORDS]
    (stem / "vocab.txt").write_text("\n".join(vocabulary))
    tokenizer = transformers.BertTokenizerFast(str(stem / "vocab.txt"))
    tokenizer.save_pretrained(stem)

    torch.manual_seed(0)
    config = transformers.BertConfig(
        vocab_size=len(vocabulary),
        hidden_size=16,
        num_hidden_layers=1,
        num_attention_heads=2,
        intermediate_size=16,
        max_position_embeddings=32,
        id2label=dict(enumerate(map(str, LABELS if rows.is_multi_label else rows.classes))),
    )
    model = transformers.BertForSequenceClassification(config)

    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    tokens = tokenizer(list(training.x["text"]), return_tensors="pt")
    targets = torch.tensor(training.targets.astype(np.float32) if rows.is_multi_label else training.y)
    for _ in range(25):
        optimizer.zero_grad()
        model(**tokens, labels=targets).loss.backward()
        optimizer.step()
    model.eval().save_pretrained(stem)

    logits = model(**tokenizer(list(rows.x["text"]), return_tensors="pt")).logits
    entry = {"transformers": stem.name, "engine": "torch"}  # by default, the engine depends on this machine's timings
    return SavedModel(entry, rows.answers_of(logits.detach().double().sigmoid().numpy()))


SAVERS = {
    "sklearn": _save_sklearn,
    "lightgbm": _save_lightgbm,
    "xgboost": _save_xgboost,
    "catboost": _save_catboost,
    "onnx": _save_onnx,
    "torch": _save_torch,
    "function": _save_function,
    "recorded": _save_recorded,
    "hosted": _describe_hosted,
    "transformers": _save_transformer,
}
