"""Students made of a text transformer's layers: `int8` in batches, and `exits`."""

from contextlib import closing

import numpy as np
import pytest

from coe.members.base import make_runner
from coe.members.runners import encoder_layers
from coe.members.runners.encoder_runner import Encoder
from coe.members.shorthand import member_from
from coe.members.students import early_exits, int8_layers
from coe.members.students.recipe import TrainingSet, UnsuitableModel
from coe.members.students.training import load_or_train_students, recipes_for
from coe.types import Member, Pool
from tests.members import tiny_models

pytestmark = pytest.mark.slow

X = np.array(tiny_models.texts(600), dtype=object)[:, None]


def predict(member, pool, folder, x, batch_size=64):
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        return np.concatenate([runner.predict(x[start : start + batch_size]) for start in range(0, len(x), batch_size)])


def train(folder, recipe, form="large", rows=300):
    """Return the pool, the reference's probabilities for all rows, and the student or a note."""
    large = member_from("large", form, folder)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(large,))
    probs = predict(large, pool, folder, X)
    data = TrainingSet(large, pool, folder, X[:rows], probs[:rows].argmax(axis=1), probs[:rows], None)
    (student,) = load_or_train_students(data, "fingerprint", recipes_for(large, pool, [recipe]), lambda *_: None)
    return pool, probs, student


@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("bert", {}),
        ("bert", {"hidden_act": "gelu_new"}),
        ("distilbert", {"hidden_dim": 16}),
        ("electra", {"embedding_size": 8}),
        ("roberta", {}),
        ("xlm-roberta", {}),
        ("camembert", {}),
    ],
)
def test_int8_layers_answer_like_the_reference_whatever_the_batch(tmp_path, monkeypatch, kind, settings):
    monkeypatch.setattr(encoder_layers, "MAX_CALL_TOKENS", 100)
    tiny_models.saved(tmp_path / "large", kind, num_hidden_layers=2, **settings)

    pool, expected, student = train(tmp_path, "int8")

    encoder = Encoder(tmp_path / student.weights)
    assert encoder.layers.depth == 2
    texts = X[:40, 0].tolist()
    np.testing.assert_allclose(encoder.encode(texts), [encoder.encode([text])[0] for text in texts], atol=1e-5)

    error = np.abs(predict(student, pool, tmp_path, X) - expected).mean()
    assert 0 < error < 0.2 * np.abs(expected - expected.mean(axis=0)).mean()


@pytest.mark.parametrize(("kind", "settings"), [("albert", {"embedding_size": 8}), ("bert", {"is_decoder": True})])
def test_other_architectures_get_an_int8_graph_for_one_text_at_a_time(tmp_path, kind, settings):
    tiny_models.saved(tmp_path / "large", kind, **settings)

    pool, expected, student = train(tmp_path, "int8")

    assert Encoder(tmp_path / student.weights).layers is None
    probs = predict(student, pool, tmp_path, X[:50])
    np.testing.assert_allclose(probs, predict(student, pool, tmp_path, X[:50], batch_size=1), atol=1e-6)
    assert np.abs(probs - expected[:50]).mean() < 0.05


def test_exits_are_skipped_with_a_reason_for_other_architectures(tmp_path):
    tiny_models.saved(tmp_path / "large", "albert", embedding_size=8)

    note = train(tmp_path, "exits")[2]

    assert note.startswith("student-exits was not trained: its architecture is albert, not one of bert, ")


def test_a_single_layer_has_no_exits(tmp_path):
    tiny_models.saved(tmp_path / "large")

    assert "no layer before the last" in train(tmp_path, "exits")[2]


def test_texts_that_exit_skip_the_later_layers_and_keep_the_answer(tmp_path, monkeypatch):
    tiny_models.saved(tmp_path / "large", num_hidden_layers=4, initializer_range=0.3)
    pool, expected, student = train(tmp_path, "exits")
    texts_by_layer = dict.fromkeys(range(1, 5), 0)
    run_layer = encoder_layers.LayerStack.run_layer

    def count_texts(stack, number, states):
        texts_by_layer[number] += len(states.lengths)
        return run_layer(stack, number, states)

    with monkeypatch.context() as patch:
        patch.setattr(encoder_layers.LayerStack, "run_layer", count_texts)
        probs = predict(student, pool, tmp_path, X[300:])

    assert texts_by_layer[1] == 300
    assert texts_by_layer[4] < 200
    assert np.bincount(expected.argmax(axis=1)).max() < 0.9 * len(X), "a constant answer would not pass"
    assert (probs.argmax(axis=1) == expected[300:].argmax(axis=1)).mean() > 0.95
    np.testing.assert_allclose(probs, predict(student, pool, tmp_path, X[300:], batch_size=1), atol=1e-4)


def test_an_exit_threshold_admits_only_the_allowed_errors():
    leads = np.array([5.0, 4.0, 3.0, 2.0, 1.0])
    differs = np.array([False, True, False, True, False])

    assert [early_exits._min_lead(leads, differs, allowed) for allowed in (0, 1, 2)] == [4.0, 2.0, 1.0]


@pytest.mark.parametrize(("mode", "normalizes"), [("mean", True), ("cls", False), ("max", False)])
def test_the_pooling_of_a_sentence_encoder_is_recognized_by_its_outputs(tmp_path, mode, normalizes):
    import torch

    from coe.members.engines.base import Network
    from coe.members.engines.in_torch import in_torch

    model, tokenizer = tiny_models.saved(tmp_path / "large", num_hidden_layers=2)

    def embed(base, inputs):
        states = base(**inputs).last_hidden_state
        vector = {"mean": states.mean(dim=1), "cls": states[:, 0], "max": states.amax(dim=1)}[mode]
        return torch.nn.functional.normalize(vector) if normalizes else vector

    network = Network(model.bert, embed)
    if mode == "max":
        with pytest.raises(UnsuitableModel, match="pooling"):
            int8_layers.write_int8_layers(network, tokenizer, tiny_models.TEXTS, tmp_path)
        return

    int8_layers.write_int8_layers(network, tokenizer, tiny_models.TEXTS, tmp_path)
    inputs = dict(tokenizer(["a very dull film"], return_tensors="np"))
    expected = in_torch(network).run(inputs)
    actual = encoder_layers.LayerStack.from_folder(tmp_path).encode(inputs["input_ids"].tolist())
    assert np.linalg.norm(actual - expected) < 0.1 * np.linalg.norm(expected)


@pytest.mark.parametrize("recipe", ["int8", "joint"])
def test_empty_and_overlong_texts_are_answered(tmp_path, recipe):
    tiny_models.saved(tmp_path / "large", "roberta")
    pool, _, student = train(tmp_path, recipe)
    assert isinstance(student, Member)

    probs = predict(student, pool, tmp_path, np.array([[""], ["good film " * 500], ["\N{SNOWMAN}"]], dtype=object))

    np.testing.assert_allclose(probs.sum(axis=1), 1, atol=1e-5)
