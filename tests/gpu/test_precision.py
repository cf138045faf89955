"""The precision in which a network runs, and its overflows. See `test_runners_on_a_gpu`."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import numpy as np
import pytest
import torch

from coe.members.devices import float16_on_cpu
from coe.members.devices.assignment import CPU
from coe.members.shorthand import member_from
from coe.serving.batch_executor import BatchExecutor
from coe.serving.model_loading import loaded, loaded_on
from coe.types import Member, Pool
from tests.gpu import engine_networks
from tests.gpu.gpu_case import placement, pool_of
from tests.gpu.test_runners_on_a_gpu import IS_REAL, WHOLE, gpu  # noqa: F401
from tests.members import tiny_models
from tests.support import torchscript

pytestmark = [pytest.mark.slow, pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]

X = np.zeros((5, 8), dtype=np.float32)
X[:, 0] = [1e6, 2, -300, -2, 300]
"""The first is beyond float16 itself, and two others have a square that is."""
ON_BOTH = pytest.mark.parametrize("device", [CPU, WHOLE], ids=["cpu", "gpu"])


@pytest.fixture(params=[False, True], ids=["eager", "graphs"])
def with_and_without_graphs(request, monkeypatch):
    monkeypatch.setattr("coe.types.pool.GRAPHS_BY_DEFAULT", request.param)


def pool_with(network, **fields):
    member = Member(name="net", model=f"tests.gpu.engine_networks:{network}", **fields)
    return Pool(classes=("no", "yes"), input_shape=(8,), members=(member,))


def started(pool, folder, device, request):
    if device.gpu:
        request.getfixturevalue("gpu")
    return loaded(pool, placement(8), str(folder), device)


# --- The plan's precision ---------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize(
    ("fields", "device", "capability", "expected"),
    [
        ({"gpu_precision": "float16"}, WHOLE, (7, 5), "float16"),
        ({"gpu_precision": "float16"}, CPU, (7, 5), "float32"),
        ({"gpu_precision": "float16"}, WHOLE, (6, 1), "float32"),
        ({"gpu_precision": "bfloat16"}, WHOLE, (7, 5), "float32"),
        ({"gpu_precision": "bfloat16"}, WHOLE, (8, 9), "bfloat16"),
        ({"gpu_precision": "float16", "precision": "float32"}, WHOLE, (7, 5), "float32"),
    ],
)
def test_the_plans_precision_applies_on_gpus_that_support_it(
    fields, device, capability, expected, tmp_path, monkeypatch
):
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda *_: capability)
    pool = pool_of(tmp_path, "Fine", **fields)
    runner = loaded_on(device, pool.members[0], pool, tmp_path)

    is_rounded_away = runner.predict(np.full((1, 4), 0.01, dtype=np.float32))[0, 1] == 0.5

    assert (runner.inner.variant.precision, is_rounded_away) == (expected, expected != "float32")


def test_the_plans_precision_computes_what_a_written_one_does(tmp_path, request):
    tiny_models.saved(tmp_path / "m")
    request.getfixturevalue("gpu")
    member = member_from("net", {"transformers": "m"}, tmp_path)

    def answers(**fields):
        members = (member.model_copy(update=fields),)
        pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=members)
        runner = loaded_on(WHOLE, members[0], pool, tmp_path)
        assert runner.compare().startswith("matches")
        return runner.predict(np.array(tiny_models.TEXTS)[:, None]).tolist()

    assert answers(gpu_precision="float16") == answers(precision="float16") != answers()


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
@pytest.mark.parametrize("layout", [torch.contiguous_format, torch.channels_last])
def test_a_cpu_rounds_products_of_several_blocks_once(dtype, layout, monkeypatch):
    monkeypatch.setattr(float16_on_cpu, "_BLOCK_NUMBERS", 1000)
    torch.manual_seed(0)
    images = torch.randn(70, 3, 8, 8).to(dtype, memory_format=layout)
    products = [
        (torch.nn.functional.conv2d, images, torch.randn(4, 3, 3, 3).to(dtype)),
        (torch.nn.functional.linear, images, torch.randn(5, 8).to(dtype), torch.randn(5).to(dtype)),
        (torch.nn.functional.scaled_dot_product_attention, images, images, images),
    ]

    for product, *operands in products:
        expected = product(*(operand.float() for operand in operands)).to(dtype)
        with float16_on_cpu.evaluation_mode("cpu", dtype, "torch")():
            found = product(*operands)

        assert (found.dtype, found.stride()) == (dtype, expected.stride())
        assert (found == expected).float().mean() > 0.99


# --- Overflows --------------------------------------------------------------------------------------------------------


@ON_BOTH
@pytest.mark.parametrize("options", [{}, {"layer": "gru"}, {"head": "sigmoid"}], ids=["linear", "gru", "sigmoid"])
@pytest.mark.usefixtures("with_and_without_graphs")
def test_an_item_that_overflows_is_computed_again_in_float32(options, device, tmp_path, request):
    exact = pool_with("Squaring", options=options)
    expected = loaded_on(CPU, exact.members[0], exact, tmp_path).predict(X)
    runner = started(pool_with("Squaring", options=options, precision="float16"), tmp_path, device, request)

    reply = runner.ask(X)

    # A sigmoid hides an infinite logit, but not NaN.
    assert reply.overflowed == ([0] if options.get("head") == "sigmoid" else [0, 2, 4])
    assert reply.probs == pytest.approx(expected, abs=0.06 if options.get("head") else 1e-3)
    assert not runner.ask(X[[1, 3]]).overflowed


@ON_BOTH
def test_an_input_beyond_float16_is_computed_again_although_its_output_is_finite(device, tmp_path, request):
    batch = np.zeros((4, 8), dtype=np.float32)
    batch[:, 3] = [70_000, 1, -70_000, 60_000]
    exact = pool_with("build", options={"name": "saturating"})
    expected = loaded_on(CPU, exact.members[0], exact, tmp_path).predict(batch)
    half = pool_with("build", options={"name": "saturating"}, precision="float16")

    reply = started(half, tmp_path, device, request).ask(batch)

    assert reply.overflowed == [0, 2]
    assert reply.probs == pytest.approx(expected, abs=0.005)


def test_an_overflow_in_the_first_batch_does_not_hide_a_final_sigmoid(tmp_path):
    pool = pool_with("Squaring", options={"head": "sigmoid"}, precision="float16")
    runner = loaded_on(CPU, pool.members[0], pool, tmp_path)

    assert runner.predict(X)[[0, 3], 1] == pytest.approx([0.953, 0.119], abs=0.01)


@pytest.mark.parametrize("form", ["trace", "onnxruntime"])
def test_torchscript_and_exported_graphs_are_computed_again_too(form, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    pool = pool_with("Squaring", precision="float16", engine="onnxruntime")
    if form == "trace":
        torchscript.trace(engine_networks.Squaring().eval(), (torch.tensor(X),)).save(tmp_path / "net.pt")
        member = Member(name="net", weights="net.pt", options={"pickle": True}, precision="float16")
        pool = pool.model_copy(update={"members": (member,)})

    reply = loaded_on(CPU, pool.members[0], pool, tmp_path).ask(X)

    assert reply.probs.argmax(axis=1).tolist() == [1, 1, 0, 0, 1]
    assert 0 in reply.overflowed


@ON_BOTH
@pytest.mark.parametrize(("head", "bad"), [("only in float16", 300), ("logits", np.nan)])
def test_an_item_without_a_finite_output_loses_its_vote_alone(head, bad, device, tmp_path, request):
    runner = started(pool_with("Squaring", options={"head": head}, precision="float16"), tmp_path, device, request)
    batch = X[[1, 1, 3]]
    batch[1, 0] = bad

    probs = BatchExecutor("node", device, X[1:2]).run(runner, batch).probs

    assert np.isnan(probs[:, 0]).tolist() == [False, True, False]


def test_a_masked_class_is_no_overflow_and_is_computed_again_only_once(tmp_path):
    pool = pool_with("Squaring", options={"head": "masked"}, precision="float16")
    runner = loaded_on(CPU, pool.members[0], pool, tmp_path)
    calls = []
    runner.inner._engine.module.register_forward_hook(lambda *_: calls.append(1))

    replies = [runner.ask(X[[1, 3]]) for _ in range(3)]

    assert [(reply.probs[:, 0].tolist(), len(reply.overflowed)) for reply in replies] == [([1, 1], 0)] * 3
    assert len(calls) == 4


@ON_BOTH
@pytest.mark.usefixtures("with_and_without_graphs")
def test_only_the_texts_that_overflow_are_computed_again(device, tmp_path, request):
    model, tokenizer = tiny_models.saved(tmp_path / "m")
    texts = ["card", "a dull film was bad " * 3, "the card was bad", "film"]

    # Each of these weights fits in float16, but the embedding of that word does not.
    embeddings = model.bert.embeddings
    embeddings.word_embeddings.weight.data[tokenizer.convert_tokens_to_ids("film"), 0] = 60_000
    embeddings.token_type_embeddings.weight.data[:, 0] = 6_000
    model.save_pretrained(tmp_path / "m")
    member = member_from("net", {"transformers": "m", "precision": "float16"}, tmp_path)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
    expected = tiny_models.alone(model, tokenizer, texts)

    runner = started(pool, tmp_path, device, request)
    reply = runner.ask(np.array(texts)[:, None])

    assert reply.overflowed == [1, 3]
    assert reply.probs == pytest.approx(expected, abs=0.02)
    assert runner.compare().startswith("matches")


# --- TF32 -------------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("api", ["old", "new"])
def test_tf32_is_turned_off_before_every_pass(api, tmp_path, monkeypatch):
    monkeypatch.setattr(torch.backends, "fp32_precision", "none")
    pool = pool_of(tmp_path, "Sign")
    runner = loaded_on(WHOLE, pool.members[0], pool, tmp_path)
    engine_networks.turn_on_tf32(api)

    runner.predict(X[:, :4])

    backends = torch.backends
    assert {part.fp32_precision for part in (backends.cuda.matmul, backends.cudnn.conv, backends.cudnn.rnn)} == {"ieee"}


def keeps_all_bits(folder):
    """Return, for each layer and each way to turn on TF32, whether a replica still computes in float32."""
    results = {}
    for layer in ("linear", "conv"):
        for when in ("old", "new", "forward"):
            runner = loaded(pool_with("Exact", options={"layer": layer, "when": when}), placement(), folder, WHOLE)
            results[layer, when] = all(runner.predict(X[:size]).argmax(axis=1).all() for size in (3, 5))
    return results


@pytest.mark.skipif(not IS_REAL, reason="needs a real GPU")
def test_float32_keeps_its_bits_whatever_the_module_sets(tmp_path):
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as replica:  # cuBLAS must not have started
        results = replica.submit(keeps_all_bits, str(tmp_path)).result()

    assert all(results.values()), results
