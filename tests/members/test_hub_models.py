"""Folders as transformers, PEFT and sentence-transformers save them: each answers as the tiny model that was saved."""

from __future__ import annotations

import itertools
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("transformers", reason="needs pip install '.[transformers]'")

import torch
import transformers

from coe.errors import InvalidInput
from coe.io.data import images
from coe.members.code import fingerprint
from coe.members.engines import base, choice
from coe.members.engines.exported import HostEngine
from coe.members.hub.lengths import groups
from coe.members.own_classes import own_classes
from coe.members.shorthand import member_from
from coe.members.students.logistic import logistic_regression
from coe.types import Pool
from tests.members.hub_case import (
    close,
    own_cache,  # noqa: F401
)
from tests.members.tiny_models import NAMES, TEXTS, alone, answers, loaded, photos, saved, vit

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*torch.jit"), pytest.mark.xdist_group("hub")]


# --- Texts --------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "config", "longest"),
    [
        ("bert", {}, 32),
        ("roberta", {}, 31),
        ("gpt2", {"pad_token_id": None}, 32),
        ("gpt2", {"pad_token_id": 4}, 32),
        ("llama", {}, 32),
        ("fnet", {}, 32),
    ],
    ids=["bert", "roberta", "decoder without padding", "decoder with another padding", "llama", "no attention mask"],
)
def test_a_text_in_a_batch_is_answered_as_alone(tmp_path: Path, kind: str, config: Any, longest: int) -> None:
    """The tokenizer pads on the left, as in https://github.com/huggingface/transformers/issues/24265."""
    model, tokenizer = saved(tmp_path / "m", kind, **config)
    items = [*TEXTS, " ".join(TEXTS)]
    assert answers(tmp_path, "m", items) == close(alone(model, tokenizer, items, longest))


@given(st.lists(st.integers(1, 60), min_size=1, max_size=7), st.integers(0, 30), st.booleans())
def test_groups_cost_as_little_as_the_best_of_all_cuts(lengths: list[int], call: int, may_pad: bool) -> None:
    def cost(parts: Any) -> float:
        fit = all(len(p) == 1 or (len(p) * max(p) <= 50 and (may_pad or min(p) == max(p))) for p in parts)
        return sum(call + len(p) * max(p) for p in parts) if fit else np.inf

    cuts = (list(c) for n in range(len(lengths)) for c in itertools.combinations(range(1, len(lengths)), n))
    found = groups(lengths, call, 50, may_pad=may_pad)
    assert sorted(np.concatenate(found)) == list(range(len(lengths)))
    assert cost([np.array(lengths)[rows] for rows in found]) == min(cost(np.split(np.sort(lengths), c)) for c in cuts)


@pytest.mark.parametrize("problem", ["multi_label_classification", "regression"])
def test_scores_that_are_no_choice_of_one_class_need_consent(tmp_path: Path, problem: str) -> None:
    model = saved(tmp_path / "m", problem_type=problem)
    with pytest.raises(InvalidInput, match=f"must predict one class.*{problem}.*`top_label: true`"):
        answers(tmp_path, "m")
    assert answers(tmp_path, {"transformers": "m", "top_label": True}) == close(alone(*model))


def test_threshold_on_a_multi_label_head_applies_to_the_sigmoid_of_its_label(tmp_path: Path) -> None:
    saved(tmp_path / "m", problem_type="multi_label_classification")
    results = transformers.pipeline("text-classification", str(tmp_path / "m"))(list(TEXTS), top_k=None)
    expected = [next(one["score"] for one in row if one["label"] == NAMES[1]) for row in results]

    probs = answers(tmp_path, {"transformers": "m", "top_label": True, "threshold": {NAMES[1]: 0.5}})

    assert probs[:, 1] == pytest.approx(expected, abs=1e-5)
    assert probs.sum(axis=1) == pytest.approx(1.0, abs=1e-5)


def test_entailment_is_not_taken_for_a_class_of_a_zero_shot_model(tmp_path: Path) -> None:
    saved(tmp_path / "m")
    pool = Pool(name="p", classes=NAMES, input_shape=(1,), members=(member_from("m", "m", tmp_path),))
    batch = np.array(TEXTS, dtype=object)[:, np.newaxis]

    assert own_classes(member_from("m", "m", tmp_path), pool, tmp_path, batch) == tuple(NAMES)
    assert own_classes(member_from("m", {"zero-shot": "m"}, tmp_path), pool, tmp_path, batch) == ()


def test_the_folder_of_a_training_is_refused_with_its_best_checkpoint(tmp_path: Path) -> None:
    for step in (500, 1000):
        saved(tmp_path / f"run/checkpoint-{step}")
    state = transformers.TrainerState(best_model_checkpoint="/elsewhere/checkpoint-500")
    state.save_to_json(str(tmp_path / "run/checkpoint-1000/trainer_state.json"))
    with pytest.raises(InvalidInput, match="use the best checkpoint: run/checkpoint-500"):
        answers(tmp_path, "run")


BART = {"eos_token_id": 3, "decoder_layers": 1, "decoder_attention_heads": 2, "init_std": 0.5}


@pytest.mark.parametrize(("kind", "config"), [("bert", {}), ("bart", BART)])
def test_zero_shot_scores_are_those_of_its_pipeline(tmp_path: Path, kind: str, config: Any) -> None:
    saved(tmp_path / "m", kind, ("ENTAILMENT", "neutral", "contradiction"), **config)
    words = {"a": "good", "b": "very bad", "c": "dull"}
    pipeline = transformers.pipeline("zero-shot-classification", model=str(tmp_path / "m"), device="cpu")
    said = pipeline(TEXTS, list(words.values()), hypothesis_template="a {} film")
    expected = np.array([[one["scores"][one["labels"].index(word)] for word in words.values()] for one in said])
    assert answers(tmp_path, {"zero-shot": "m", "hypothesis": "a {} film", "classes": words}) == close(expected)
    with pytest.raises(InvalidInput, match="needs a distinct description for each class of the data: 0, 1"):
        answers(tmp_path, {"zero-shot": "m"}, classes=("0", "1"))


@pytest.mark.parametrize(("pooling", "engine"), [("mean", "onnxruntime"), ("cls", "torch")])
def test_embeddings_with_a_head_answer_as_in_their_training(tmp_path: Path, pooling: str, engine: str) -> None:
    library = pytest.importorskip("sentence_transformers", reason="needs pip install '.[embeddings]'")
    import skops.io
    from sentence_transformers.sentence_transformer import modules

    saved(tmp_path / "bert")
    parts = [
        modules.Transformer(str(tmp_path / "bert"), max_seq_length=9),
        modules.Pooling(16, pooling),
        modules.Dense(16, 6),
    ]
    encoder = library.SentenceTransformer(modules=parts, prompts={"q": "the "}, default_prompt_name="q", device="cpu")
    encoder.save(str(tmp_path / "m"), create_model_card=False)
    vectors = encoder.encode(TEXTS, batch_size=1, normalize_embeddings=True)
    head = logistic_regression(100).fit(vectors, np.resize(NAMES, len(TEXTS)))
    skops.io.dump(head, tmp_path / "head.skops")
    form = {"embeddings": "m", "head": "head.skops", "normalize": True, "engine": engine}
    assert answers(tmp_path, form) == close(head.predict_proba(vectors))
    before = fingerprint(member_from("m", form, tmp_path), tmp_path)
    skops.io.dump(head.fit(vectors[:, :4], np.resize(NAMES, len(TEXTS))), tmp_path / "head.skops")
    assert fingerprint(member_from("m", form, tmp_path), tmp_path) != before
    with pytest.raises(InvalidInput, match="takes embeddings of dimension 4, got 6"):
        answers(tmp_path, form | {"engine": "torch"})


# --- Adapters -----------------------------------------------------------------------------------------------------------


def adapter(folder: Path, kind: str, **lora: Any) -> tuple[Any, Any]:
    """LoRA with a new head of three classes, on a base model that has no head."""
    peft = pytest.importorskip("peft", reason="needs pip install peft")
    model, tokenizer = saved(folder / "base", kind, labels=("LABEL_0", "LABEL_1"))
    model.base_model.save_pretrained(folder / "base")
    base = transformers.AutoModelForSequenceClassification.from_pretrained(folder / "base", num_labels=3)
    tuned = peft.get_peft_model(base, peft.LoraConfig(task_type="SEQ_CLS", r=2, init_lora_weights=False, **lora))
    tuned.save_pretrained(folder / "m")
    return tuned.eval(), tokenizer


@pytest.mark.parametrize(
    ("kind", "lora"), [("bert", {}), ("llama", {"use_dora": True}), ("deberta-v2", {"modules_to_save": ["pooler"]})]
)
def test_an_adapter_answers_as_before_it_was_saved(tmp_path: Path, kind: str, lora: Any) -> None:
    tuned = adapter(tmp_path, kind, **lora)
    assert answers(tmp_path, "m") == close(alone(*tuned))


def test_an_adapter_that_lacks_a_random_layer_is_refused(tmp_path: Path) -> None:
    adapter(tmp_path, "deberta-v2")
    with pytest.raises(InvalidInput, match=r"none for pooler.dense.bias.*modules_to_save=\['pooler'\]"):
        answers(tmp_path, "m")


def test_the_base_of_an_adapter_may_move_and_is_in_the_fingerprint(tmp_path: Path) -> None:
    tuned = adapter(tmp_path, "bert")
    shutil.move(tmp_path / "base", tmp_path / "moved")
    with pytest.raises(InvalidInput, match="`base: FOLDER`"):
        answers(tmp_path, "m")
    form = {"transformers": "m", "base": "moved"}
    assert answers(tmp_path, form) == close(alone(*tuned))
    before = fingerprint(member_from("m", form, tmp_path), tmp_path)
    saved(tmp_path / "moved", num_hidden_layers=2)
    assert fingerprint(member_from("m", form, tmp_path), tmp_path) != before
    with pytest.raises(InvalidInput, match="none for bert.encoder.layer.1.*lora_A"):
        answers(tmp_path, form)


# --- Graphs and engines -------------------------------------------------------------------------------------------------


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("form", "axes"), [("m", {0: "n", 1: "t"}), ("m/onnx/model.onnx", {0: "n"}), ({"onnx": "m"}, {1: "t"})]
)
def test_an_export_with_token_inputs_answers_as_its_original(tmp_path: Path, form: Any, axes: Any) -> None:
    from onnxruntime.quantization import quantize_dynamic

    model, tokenizer = saved(tmp_path / "m")
    example = tokenizer(["good"], padding="max_length", max_length=16, return_tensors="pt")
    names, graph = ["input_ids", "attention_mask"], tmp_path / "m/onnx/model.onnx"
    graph.parent.mkdir()
    how = {
        "input_names": names,
        "output_names": ["logits"],
        "dynamic_axes": dict.fromkeys(names, axes),
        "dynamo": False,
    }
    torch.onnx.export(model, tuple(example[name].int() for name in names), str(graph), **how)
    (tmp_path / "m/model.safetensors").unlink()
    assert answers(tmp_path, form) == close(alone(model, tokenizer))
    quantize_dynamic(graph, graph.with_name("small.onnx"))  # scales by the range of the whole batch
    together, first = (answers(tmp_path, "m/onnx/small.onnx", items)[0] for items in (TEXTS, TEXTS[:1]))
    assert together == pytest.approx(first, abs=1e-5)
    shutil.copy(graph, tmp_path)
    with pytest.raises(InvalidInput, match="takes token ids, so it needs its tokenizer and config"):
        answers(tmp_path, "model.onnx")


@pytest.mark.parametrize("engine", ["onnxruntime", "openvino"])
def test_an_engine_gives_the_same_answers_and_is_prepared_once(tmp_path: Path, engine: str) -> None:
    expected, form = close(alone(*saved(tmp_path / "m"))), {"transformers": "m", "engine": engine}
    assert answers(tmp_path, form) == expected
    (graph,) = (tmp_path / ".cache").rglob("model.onnx")
    written = graph.stat().st_mtime_ns
    assert base.NAMES[engine] in loaded(tmp_path, form).compare()
    assert graph.stat().st_mtime_ns == written
    graph.write_bytes(b"damaged")
    assert answers(tmp_path, form) == expected


def test_a_fast_engine_with_other_outputs_is_not_taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrong = HostEngine("onnxruntime", lambda inputs: np.zeros((len(inputs["input_ids"]), 3), dtype=np.float32))
    monkeypatch.setattr(choice, "_of_graph", lambda *_: wrong)
    monkeypatch.setattr(choice, "EXPORTED_BYTES", range(2**31))
    saved(tmp_path / "m")
    assert "(in torch" in loaded(tmp_path, "m").compare()
    with pytest.raises(InvalidInput, match="cannot run with `engine: onnxruntime`, got its outputs"):
        loaded(tmp_path, {"transformers": "m", "engine": "onnxruntime"})


def test_a_model_computes_in_float32_whatever_it_was_saved_in_unless_it_asks(tmp_path: Path) -> None:
    model, tokenizer = saved(tmp_path / "m")
    model.bfloat16().save_pretrained(tmp_path / "m")
    plain = answers(tmp_path, "m")
    assert plain == close(alone(model.float(), tokenizer))
    half = answers(tmp_path, {"transformers": "m", "half": True})
    assert 0 < abs(half - plain).max() < 0.05, "also on a CPU, so that its certificate is about what is served"
    assert (answers(tmp_path, {"transformers": "m", "precision": "float16"}) == half).all()


# --- Pictures -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ["torch", "onnxruntime"])
def test_photos_of_any_size_and_colour_are_read_as_the_pipeline_reads_their_files(tmp_path: Path, engine: str) -> None:
    vit(tmp_path / "m")
    paths = photos(tmp_path / "photos")
    pipeline = transformers.pipeline("image-classification", model=str(tmp_path / "m"), device="cpu")
    said = [[one["score"] for one in sorted(pipeline(str(path)), key=lambda one: one["label"])] for path in paths]
    items = images.read_files(tmp_path, paths)[:, 0].tolist()
    assert answers(tmp_path, {"transformers": "m", "engine": engine}, items) == close(np.array(said))
