"""The fast path of tokenizers against the call of `transformers`, and tokenization as shared steps."""

from __future__ import annotations

import threading

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

pytest.importorskip("transformers", reason="needs pip install '.[transformers]'")


import transformers

from coe.members.base import BatchReply, make_runner
from coe.members.engines.in_torch import TorchEngine
from coe.members.hub.lengths import groups, padded_passes
from coe.members.hub.tokenizing import TextEncoder
from coe.members.preprocessing import Step, apply_chains_to_batch
from coe.members.profiling.steps import time_host
from coe.members.shorthand import member_from
from coe.serving.batch_executor import BatchExecutor
from coe.serving.model_worker import LoadedModel, ModelWorker
from coe.serving.pipeline import Pipeline, build_pipeline
from coe.types import Placement, Pool
from coe.types.plan_parts import SharedModel
from tests.members.hub_case import REVISIONS, close, own_cache  # noqa: F401
from tests.members.tiny_models import NAMES, TEXTS, alone, loaded, saved
from tests.support.tiers import require_marker

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("hub")]

HYPOTHESES = ("This is about sports.", "It is bad", "x")
PIECES = st.sampled_from(["[SEP]", "</s>", "<|im_end|>", "<mask>", " ", "\n", "unbelievably ", "3.14 "]) | st.text()
ANY_TEXTS = st.lists(st.lists(PIECES, max_size=12).map("".join), min_size=1, max_size=4)


def from_library(tokenizer, text, max_tokens, hypotheses):
    """Return a text's sequences from one call each, as a pipeline makes them."""
    if not hypotheses:
        return [dict(tokenizer([text], truncation=True, max_length=max_tokens).items())]
    return [dict(tokenizer([text], [each], truncation="only_first", max_length=max_tokens)) for each in hypotheses]


@pytest.mark.network
@pytest.mark.parametrize("model", ["sentence-transformers/all-MiniLM-L6-v2", "HuggingFaceTB/SmolLM2-135M-Instruct"])
@pytest.mark.parametrize(("side", "hypotheses"), [("right", ()), ("left", ()), ("right", HYPOTHESES)])
def test_real_tokenizers_take_the_fast_path_with_the_librarys_ids(model, side, hypotheses):
    require_marker("network")
    ours, theirs = (
        transformers.AutoTokenizer.from_pretrained(model, revision=REVISIONS[model], truncation_side=side)
        for _ in range(2)
    )
    encoder = TextEncoder(ours, 16, "query: ", hypotheses)
    assert encoder.is_fast

    @given(ANY_TEXTS)
    @settings(deadline=None)
    def compare(texts):
        for text, rows in zip(texts, encoder.encode(texts), strict=True):
            as_batches = [{name: [values] for name, values in row.items()} for row in rows]
            assert as_batches == from_library(theirs, f"query: {text}", 16, hypotheses)

    compare()


def test_a_tokenizer_with_code_of_its_own_takes_the_librarys_call(tmp_path):
    class WithoutDigits(transformers.BertTokenizerFast):
        def __call__(self, texts, **options):
            return super().__call__([text.replace("3", "") for text in texts], **options)

    saved(tmp_path)
    tokenizer = WithoutDigits.from_pretrained(tmp_path)
    encoder = TextEncoder(tokenizer, 32)

    assert not encoder.is_fast
    assert encoder.encode(["go3od"]) == encoder.encode(["good"])


def test_an_end_token_in_one_text_adds_one_pass(tmp_path, monkeypatch):
    bart = {"eos_token_id": 3, "decoder_layers": 1, "decoder_attention_heads": 2, "init_std": 0.5}
    model, tokenizer = saved(tmp_path / "m", "bart", **bart)
    runner = loaded(tmp_path, "m")
    texts = ["a good film", "a [SEP] film", "a bad plot", "not very dull"]

    passes = []
    run = TorchEngine.launch
    monkeypatch.setattr(TorchEngine, "launch", lambda self, inputs: passes.append(inputs) or run(self, inputs))

    assert runner.predict(np.array(texts)[:, None]) == close(alone(model, tokenizer, texts))
    assert sorted(len(inputs["input_ids"]) for inputs in passes) == [1, 3]


def test_a_batch_on_a_gpu_pays_for_its_padding_or_for_more_passes():
    lengths = np.array([[10]] * 9 + [[110]])

    def passes(call_tokens):
        return sorted(padded_passes(lengths, 10, lambda own: groups(own, call_tokens, 10_000)))

    assert passes(call_tokens=1000) == [10 * 110 / 20]
    assert passes(call_tokens=100) == [9 * 10 / 20, 110 / 20]


# --- Steps ------------------------------------------------------------------------------------------------------------


def test_models_with_equal_tokenizers_split_a_batch_once_and_answer_as_alone(tmp_path, monkeypatch):
    """Their inputs and their limits differ."""
    bert = saved(tmp_path / "first", "bert")
    roberta = saved(tmp_path / "second", "roberta")
    entries = {"first": "first", "second": {"transformers": "second", "max_length": 6}}
    members = [member_from(name, entry, tmp_path) for name, entry in entries.items()]
    members = [member.model_copy(update={"tokenization": "pipelined"}) for member in members]
    pool = Pool(classes=NAMES, input_shape=(1,), input_dtype="text", members=tuple(members))

    splits = []
    split = TextEncoder._split
    monkeypatch.setattr(TextEncoder, "_split", lambda self, texts: splits.append(texts) or split(self, texts))

    def load(name):
        runner = make_runner(pool.member(name), pool, tmp_path)
        runner.load()
        return runner

    figures = {"replicas": 1, "traffic": 1, "expected_batch": 1, "expected_busy_s": 0.001, "utilisation": 0.1}
    shared = tuple(SharedModel(member=name, busy_share=0.4) for name in entries)
    placement = Placement(member="first", node_type="node", batch_size=16, share=1.0, shared=shared, **figures)
    pipeline = build_pipeline(load, pool, placement, BatchExecutor("node"))
    splits.clear()

    first, second = pipeline.submit(np.array(TEXTS)[:, None]).result().probs.reshape(2, len(TEXTS), -1)

    assert splits == [TEXTS]
    assert first == close(alone(*bert))
    assert second == close(alone(*roberta, longest=6))


def test_other_vocabularies_share_no_step_and_inline_models_have_none(tmp_path):
    def first_key(folder):
        encoder = TextEncoder(transformers.AutoTokenizer.from_pretrained(tmp_path / folder), 32)
        return encoder.steps(has_pairs=False)[0].key

    saved(tmp_path / "m")
    _, tokenizer = saved(tmp_path / "other")
    same_key = first_key("other")
    tokenizer.add_tokens(["late"])
    tokenizer.save_pretrained(tmp_path / "other")

    assert same_key == first_key("m") != first_key("other")
    assert loaded(tmp_path, "m").preprocessing() == ()


def test_the_next_batch_is_tokenized_while_this_one_runs():
    is_second_tokenized = threading.Event()

    def tokenize(batch):
        if batch[0] == "second":
            is_second_tokenized.set()
        return list(batch)

    def predict(inputs):
        assert is_second_tokenized.wait(30)
        return BatchReply(np.ones((len(inputs), 1), dtype=np.float32))

    worker = ModelWorker("m", lambda: LoadedModel([Step.of_batches("tokenize", tokenize)], predict))
    pipeline = Pipeline([worker], 1, lambda run, _: run(), threads=1)

    replies = [pipeline.submit(np.array([text])) for text in ("first", "second")]

    assert [reply.result().probs.tolist() for reply in replies] == [[[1.0]], [[1.0]]]


def test_an_item_that_a_step_refuses_fails_alone():
    step = Step.of_batches("parse", lambda batch: [int(text) for text in batch])

    (first,), (refused,), (last,) = apply_chains_to_batch([[step]], ["1", "x", "3"])

    assert (first, type(refused), last) == (1, ValueError, 3)


def test_the_host_is_timed_without_the_network_which_then_answers_again(tmp_path):
    model = saved(tmp_path / "m")
    runner = loaded(tmp_path, "m")
    batch = np.array(TEXTS)[:, None]

    with runner.inner.without_network():
        assert len(np.unique(runner.predict(batch), axis=0)) == 1

    assert time_host(runner, batch)[0] > 0
    assert runner.predict(batch) == close(alone(*model))
