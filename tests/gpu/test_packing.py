"""Joined texts get the outputs that each has alone, on a CPU and on a GPU. See `test_runners_on_a_gpu`."""

import numpy as np
import pytest
import torch

from coe.members.engines import choice, packed_attention
from coe.members.engines.in_torch import in_torch
from coe.members.engines.packed import PackedEngine, _filling
from coe.members.engines.packed_attention import Layout
from coe.members.hub.packed_encoder import packed_embedder
from coe.members.hub.student_encoder import mean_pooled
from coe.members.shorthand import member_from
from coe.types import Pool
from coe.types.shapes import Buckets, packed_shape
from tests.gpu.test_cuda_graphs import on_cpu, replica
from tests.gpu.test_runners_on_a_gpu import IS_REAL, gpu  # noqa: F401
from tests.members import tiny_models
from tests.members.hub_case import close, own_cache  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]

LIMIT = 100
TEXTS = [*tiny_models.texts(6), "", "good [PAD] film", *(" ".join(tiny_models.texts(count)) for count in (9, 12, 40))]
"""The last ones take two tiles, and one is truncated. RoBERTa gives the padding token no position."""
BATCH = np.array(TEXTS)[:, None]
MODERNBERT = {"num_hidden_layers": 3, "global_attn_every_n_layers": 2, "local_attention": 8}
FAMILIES = {
    **{kind: (kind, {}) for kind in ("bert", "roberta", "xlm-roberta", "camembert", "electra")},
    "distilbert": ("distilbert", {"hidden_dim": 16}),
    "modernbert": ("modernbert", MODERNBERT | {"classifier_pooling": "cls"}),
    "modernbert with means": ("modernbert", MODERNBERT | {"classifier_pooling": "mean"}),
}


def saved(folder, kind="bert", **settings):
    """Save a model of two layers, and return its probabilities for one text at a time."""
    settings = {"num_hidden_layers": 2, "max_position_embeddings": LIMIT + 1, "initializer_range": 0.3} | settings
    return tiny_models.alone(*tiny_models.saved(folder / "m", kind, **settings), TEXTS, LIMIT)


def text_pool(folder, gpu_precision=None, **keys):
    member = member_from("net", {"transformers": "m", "max_length": LIMIT, **keys}, folder)
    member = member.model_copy(update={"gpu_precision": gpu_precision})
    return Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))


def engine_of(runner):
    return runner.inner._task.engine


def on_cpu_as_the_fastest(pool, folder, monkeypatch):
    """Return the runner of a CPU on which every other engine with equal outputs is slower than the packed one."""
    race = choice._race

    def won_by_packing(*args):
        seconds, failure = race(*args)
        return {name: 1.0 if name == "packed" else 2.0 for name in seconds}, failure

    monkeypatch.setattr(choice, "EXPORTED_BYTES", range(2**31))
    monkeypatch.setattr(choice, "find_spec", lambda _: None)
    monkeypatch.setattr(choice, "_race", won_by_packing)
    return on_cpu(pool, folder)


@pytest.mark.parametrize("reach", [None, 5, 64])
@pytest.mark.parametrize(("dtype", "width"), [("float32", 8), ("float32", 64), ("float16", 32), ("float16", 64)])
def test_a_token_attends_to_its_own_text_only(dtype, width, reach):
    device = "cuda" if IS_REAL else "cpu"
    lengths = np.array([1, 64, 3, 65, 200, 17, 129])
    n_tokens = int(lengths.sum())
    bucket = Buckets.for_packed_texts().shape_for(*packed_shape(lengths))
    inputs = _filling(bucket, np.zeros((n_tokens, 1), dtype=np.int64), lengths)
    layout = Layout(bucket.size, *(torch.from_numpy(inputs[name]).to(device) for name in ("starts", "tiles")))
    torch.manual_seed(0)
    projected = torch.randn(1, bucket.size, 3, 2, width).to(getattr(torch, dtype))

    found = layout.attend(*projected.to(device).unbind(2), scale=0.2, reach=reach).cpu().double()

    query, key, value = projected[0, :n_tokens].double().permute(1, 2, 0, 3)
    texts = torch.from_numpy(np.arange(len(lengths)).repeat(lengths))
    distances = (torch.arange(n_tokens)[:, None] - torch.arange(n_tokens)).abs()
    is_seen = (texts[:, None] == texts) & (distances <= (reach or n_tokens))
    expected = (0.2 * query @ key.mT).masked_fill(~is_seen, -torch.inf).softmax(dim=2) @ value
    assert (found[0, :n_tokens] - expected.transpose(0, 1)).abs().max() < (1e-4 if dtype == "float32" else 0.01)
    assert found.isfinite().all(), "the padding must not spread NaN to its neighbors"


def test_torch_takes_the_arguments_of_the_gpus_kernel():
    states = torch.empty(1, 96, 2, 8, device="meta")
    tiles = torch.empty(3, 12, dtype=torch.int32, device="meta")

    assert packed_attention._attend_on_gpu(states, states, states, *tiles, 0.5).shape == states.shape


@pytest.mark.parametrize("family", FAMILIES)
def test_a_cpu_answers_joined_texts_as_each_alone(family, tmp_path, monkeypatch):
    kind, settings = FAMILIES[family]
    expected = saved(tmp_path, kind, **settings)

    runner = on_cpu_as_the_fastest(text_pool(tmp_path), tmp_path, monkeypatch)

    assert "in torch without padding" in runner.compare()
    assert runner.predict(BATCH) == close(expected)
    assert runner.predict(np.tile(BATCH, (8, 1))) == close(np.tile(expected, (8, 1))), "in several passes"


@pytest.mark.parametrize("family", ["bert", "roberta", "distilbert", "modernbert", "modernbert with means"])
def test_a_gpu_answers_joined_texts_as_each_alone_with_and_without_graphs(family, tmp_path, request):
    kind, settings = FAMILIES[family]
    expected = saved(tmp_path, kind, **settings)

    runner, alerts = replica(text_pool(tmp_path, engine="cuda_graphs"), tmp_path, request, batch_size=2)
    eager_passes = []
    engine_of(runner).module.register_forward_hook(lambda *_: eager_passes.append(1))

    assert (engine_of(runner).name, len(engine_of(runner).graphs), alerts) == ("packed", 7, [])
    for rows in ([6], [10], [0, 1, 2, 3, 4, 5, 6, 7], [9, 7, 8], [7]):
        assert runner.predict(BATCH[rows]) == pytest.approx(expected[rows], abs=2e-4)
    assert not eager_passes
    assert runner.predict(BATCH) == close(expected)
    assert eager_passes == [1]


def test_a_students_encoder_gives_the_mean_of_each_text_with_its_token_types(tmp_path, request):
    model, tokenizer = tiny_models.saved(tmp_path / "m", num_hidden_layers=2, max_position_embeddings=LIMIT)
    pairs = tokenizer(TEXTS, TEXTS[::-1], padding=True, padding_side="right", truncation=True, max_length=LIMIT)
    inputs = {name: np.array(values) for name, values in pairs.items()}
    expected = in_torch(mean_pooled(model.bert)).run(inputs)

    request.getfixturevalue("gpu")
    network = mean_pooled(model.bert).to("cuda")

    assert PackedEngine(packed_embedder(network.model), in_torch(network)).run(inputs) == close(expected)


def test_only_the_text_that_overflows_is_computed_again(tmp_path, request):
    model, tokenizer = tiny_models.saved(tmp_path / "m", max_position_embeddings=LIMIT, initializer_range=0.3)
    with torch.no_grad():
        model.bert.embeddings.word_embeddings.weight[tokenizer.convert_tokens_to_ids("card"), 0] = 60_000
        model.bert.embeddings.position_embeddings.weight[3, 0] = 10_000
    model.save_pretrained(tmp_path / "m")
    texts = ["good", "not very card", "bad"]
    expected = tiny_models.alone(model, tokenizer, texts)

    runner, _ = replica(text_pool(tmp_path, "float16", engine="cuda_graphs"), tmp_path, request, batch_size=1)
    reply = runner.ask(np.array(texts)[:, None])

    assert (engine_of(runner).name, list(reply.overflowed)) == ("packed", [1])
    assert reply.probs == pytest.approx(expected, abs=0.02)


@pytest.mark.parametrize("wrong", [torch.zeros_like, lambda query: query * torch.nan])
def test_a_wrong_kernel_is_never_used(wrong, tmp_path, request, monkeypatch):
    expected = saved(tmp_path)
    pool = text_pool(tmp_path, "float16", engine="cuda_graphs")
    monkeypatch.setattr(Layout, "attend", lambda _, query, *_others, **_options: wrong(query))

    assert not on_cpu(pool, tmp_path).inner.graph_use(BATCH, [1]).is_packed
    assert engine_of(on_cpu_as_the_fastest(text_pool(tmp_path), tmp_path, monkeypatch)).name == "torch"

    runner, (alert,) = replica(pool, tmp_path, request, batch_size=1)

    assert "packing its texts changes its outputs" in alert
    assert runner.predict(BATCH) == pytest.approx(expected, abs=0.02)


@pytest.mark.parametrize(
    ("kind", "settings", "keys", "is_default", "is_packed"),
    [
        ("bert", {}, {}, True, True),
        ("bert", {}, {}, False, False),
        ("bert", {}, {"engine": "torch"}, True, False),
        ("bert", {"num_attention_heads": 4}, {}, True, False),
        ("mpnet", {"max_position_embeddings": LIMIT + 2}, {}, True, False),
    ],
)
def test_the_plan_knows_whether_a_gpu_packs(
    kind, settings, keys, is_default, is_packed, tmp_path, request, monkeypatch
):
    monkeypatch.setattr("coe.types.pool.GRAPHS_BY_DEFAULT", True)
    monkeypatch.setattr("coe.members.hub.texts.PACKING_BY_DEFAULT", is_default)
    saved(tmp_path, kind, **settings)
    pool = text_pool(tmp_path, **keys)
    use = on_cpu(pool, tmp_path).inner.graph_use(BATCH, [1])

    runner, alerts = replica(pool, tmp_path, request, batch_size=1)

    assert (use.is_packed, engine_of(runner).name == "packed", alerts) == (is_packed, is_packed, [])


def test_the_plan_counts_the_tokens_and_the_last_layer_that_a_replica_computes(tmp_path, request):
    saved(tmp_path, intermediate_size=64)
    pool = text_pool(tmp_path, engine="cuda_graphs")
    use = on_cpu(pool, tmp_path).inner.graph_use(BATCH, [len(BATCH)])

    runner, _ = replica(pool, tmp_path, request, batch_size=4)
    engine = engine_of(runner)
    passes = []
    replay = engine.graphs.replay
    engine.graphs.replay = lambda inputs: passes.append(inputs.rows) or replay(inputs)
    runner.predict(BATCH)

    assert passes == [use.buckets.shape_for(*shape).rows for shape in use.passes_of(len(BATCH))]
    assert 0.65 < use.packed_share < 0.8, "the last layer keeps its attention, and a quarter of its linear layers"
