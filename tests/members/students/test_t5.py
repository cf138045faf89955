"""The student `t5`: its network in int8 and float16, and the projects that train it."""

import numpy as np
import pandas as pd
import pytest
import torch
import transformers

from coe.members import embedding_store
from coe.members.engines.in_torch import in_torch
from coe.members.hub.student_encoder import mean_pooled
from coe.members.runners.encoder_layers import LayerStack, unit_length
from coe.members.runners.encoder_runner import Encoder
from coe.members.students import training
from coe.members.students.pretrained import T5, PretrainedEncoder
from coe.members.students.t5_layers import shrink_hidden_states, t5_graphs
from tests.members.hub_case import downloaded, own_cache  # noqa: F401
from tests.members.students.test_student_choice import encoders, project, real_download, students  # noqa: F401
from tests.support.tiny_t5 import tiny_t5

pytestmark = pytest.mark.slow

RECIPES = training.RECIPES
LOG = {"file": "rows.csv", "text": "text", "answers": "label", "classes": ["bad", "good"]}
CHAT = {"openai": "m", "at": "http://model.test/v1", "prompt": "{item}"}
SERVER = {"serve": "vllm serve m --port {port}", "parameters": "8B", "prompt": "{item}"}
CPUS = ["aws/c7i.xlarge"]

SENTENCES = [
    "When I was told that I had failed the examination, I could not sleep for a week.",
    "Operating profit rose to EUR 13.1 mn from EUR 8.7 mn in the corresponding period in 2007.",
    "Why was my card declined at the supermarket?",
    "Thanks!",
    "The battery lasts for days, but the screen scratches if you so much as look at it. " * 20,
]


def embeddings(model, texts):
    run = in_torch(mean_pooled(model)).run
    return np.concatenate(
        [run({"input_ids": np.array([ids]), "attention_mask": np.ones((1, len(ids)))}) for ids in texts]
    )


def largest_value(model, texts):
    """Return the largest value that any module with weights reads."""
    largest = []
    modules = [module for module in model.encoder.block.modules() if hasattr(module, "weight")]
    modules.append(model.encoder.final_layer_norm)
    hooks = [
        module.register_forward_pre_hook(lambda _, x: largest.append(float(x[0].abs().max()))) for module in modules
    ]

    embeddings(model, texts)
    for hook in hooks:
        hook.remove()
    return max(largest)


def cosines(first, second):
    return (unit_length(first) * unit_length(second)).sum(axis=1)


def test_the_graphs_compute_the_encoder_of_transformers_at_every_length():
    model = tiny_t5(vocabulary=20)
    texts = [np.random.default_rng(length).integers(20, size=length).tolist() for length in (1, 2, 9, 40, 256)]
    expected = embeddings(model, texts)

    assert LayerStack(list(t5_graphs(model, 256, is_int8=False))).encode(texts) == pytest.approx(expected, abs=1e-4)
    assert cosines(LayerStack(list(t5_graphs(model, 256, is_int8=True))).encode(texts), expected).min() > 0.99


@pytest.mark.parametrize(
    ("keys", "is_trained"),
    [
        pytest.param({}, True, id="slow-model"),
        pytest.param({"timings": {"large": {"core": {1: "60 ms"}}}}, False, id="fast-model"),
        pytest.param({"timings": {}, "data": LOG}, False, id="log-of-a-fast-model"),
        pytest.param({"timings": {}, "data": LOG, "models": {"large": SERVER}}, True, id="server"),
        pytest.param({"timings": {}, "models": {"large": CHAT | {"usd_per_call": 1e-6}}}, True, id="api-beside-gpus"),
        pytest.param(
            {"timings": {}, "models": {"large": CHAT | {"usd_per_call": 1e-6}}, "machines": CPUS}, False, id="cheap-api"
        ),
        pytest.param(
            {"timings": {}, "models": {"large": CHAT | {"usd_per_call": 1e-4}}, "machines": CPUS}, True, id="costly-api"
        ),
    ],
)
def test_it_is_trained_only_where_it_can_pay(project, keys, is_trained):  # noqa: F811
    recipes = project(**keys).stages.students._choice.recipes

    assert ("t5" in [recipe.name for recipe in recipes]) == is_trained
    assert "e5" in [recipe.name for recipe in recipes]


@pytest.mark.parametrize(
    ("keys", "is_trained"),
    [
        ({}, False),
        ({"students": ["minilm", "kernel"]}, True),
    ],
)
def test_a_model_without_probabilities_gets_the_linear_minilm_only_on_request(project, monkeypatch, keys, is_trained):  # noqa: F811
    monkeypatch.setattr(training, "RECIPES", RECIPES)
    recipes = project(models={"large": SERVER}, data=LOG, timings={}, **keys).stages.students._choice.recipes

    assert ("minilm" in [recipe.name for recipe in recipes]) == is_trained
    assert "kernel" in [recipe.name for recipe in recipes]


def test_a_low_load_gets_a_certified_student_for_cpus_although_the_path_has_t5(project):  # noqa: F811
    timings = {
        "large": {"core": {1: "1 s"}},
        "student-t5": {"core": {1: "1 ms"}},
        "student-ngrams": {"core": {1: "0.5 s"}},
    }
    opened = project("biased", students=["ngrams", "t5"], machines=CPUS, timings=timings)

    assert {name for point in opened.front().path for name in point.cascade.members} <= {"student-t5", "large"}
    assert ("student-ngrams", "large") in {cascade.members for cascade in opened.cascades()}


def test_training_shows_its_progress_and_resumes_after_an_interrupt(project, monkeypatch):  # noqa: F811
    monkeypatch.setattr(embedding_store, "STEP_TEXTS", 100)
    steps = []

    def interrupt(step, done, total):
        if step == "embedding the texts for student-t5":
            steps.append((done, total))
            if len(steps) == 3:
                raise KeyboardInterrupt

    def train():
        opened = project("biased", students=["t5"], machines=CPUS, timings={})
        opened.progress = interrupt
        return students(opened)

    with pytest.raises(KeyboardInterrupt):
        train()
    rows = steps[0][1]

    assert train() == ["t5"]
    assert steps[:4] == [(0, rows), (100, rows), (200, rows), (0, rows - 200)]


@pytest.mark.network
def test_both_variants_of_the_real_t5_match_float32_although_its_hidden_states_overflow_float16(project, monkeypatch):  # noqa: F811
    assert downloaded(T5.model) == T5.revision
    monkeypatch.setattr(PretrainedEncoder, "download", real_download)
    rows = project().folder / "rows.csv"
    pd.read_csv(rows).head(60).to_csv(rows, index=False)
    folder = project().folder / "coe-students"
    assert students(project("biased", students=["t5"])) == ["t5", "t5.float16"]

    int8 = Encoder(folder / "t5")
    texts = int8.tokenize(SENTENCES)
    model = transformers.T5EncoderModel.from_pretrained(T5.model, revision=T5.revision, dtype=torch.float32).eval()
    expected = embeddings(model, texts)
    assert cosines(int8.encode(SENTENCES), expected).min() > 0.98

    half = transformers.T5EncoderModel.from_pretrained(folder / "t5.float16").half().eval()
    assert cosines(embeddings(half, texts), expected).min() > 0.9999

    largest_float16 = torch.finfo(torch.float16).max
    assert largest_value(model, texts) > 3 * largest_float16
    shrink_hidden_states(model)
    assert largest_value(model, texts) < largest_float16 / 4
