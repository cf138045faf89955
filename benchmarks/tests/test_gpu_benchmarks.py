"""The arithmetic and the process handling of the GPU benchmarks, without a GPU."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from benchmarks import run
from benchmarks.datasets.formats import write_csv
from benchmarks.gpu import machine, network_speed, served_ensemble, workers
from benchmarks.gpu.network_speed import Case, measure, summary_rows
from benchmarks.gpu.networks import NETWORKS, Network, make_items, save_network
from benchmarks.gpu.served_ensemble import ITEMS_PER_REQUEST, answer_shares
from benchmarks.gpu.workers import Settings, Worker, time_batches_s


class ScriptedWorker:
    """Stands in for a `Worker`, with given times."""

    network = "ResNet-50"

    def __init__(self, contender: str, *times_s: float | None) -> None:
        self.contender = contender
        self._times_s = iter(times_s)

    def time_batch_s(self, *_request: object) -> float | None:
        return next(self._times_s)


@pytest.fixture
def banking77(tmp_path: Path) -> Path:
    write_csv(tmp_path / "train.csv.gz", [{"text": f"question {number}", "category": "card"} for number in range(9)])
    return tmp_path


@pytest.mark.parametrize("benchmark", [network_speed, served_ensemble])
def test_a_machine_without_a_gpu_is_refused(benchmark, monkeypatch):
    monkeypatch.setattr(machine, "gpu_name", lambda: "")

    with pytest.raises(SystemExit, match="needs an NVIDIA GPU"):
        benchmark.main(["data"])


def test_make_bench_skips_them_without_a_gpu(monkeypatch):
    monkeypatch.setattr(run, "gpu_name", lambda: "")

    missing = run.Command("python -m benchmarks.gpu.served_ensemble").missing({"DATA": "."})

    assert "make bench-gpu" in missing[0]


def test_a_baseline_must_be_a_checkout(tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        network_speed.main(["data", "--baseline", str(tmp_path)])

    assert "must be a checkout" in capsys.readouterr().err


def test_an_outlier_does_not_count_and_each_batch_counts_equally(monkeypatch):
    durations_s = {"short": iter([1, 50, 1]), "long": iter([3, 3, 3])}
    now_s = 0

    def predict(batch: str) -> None:
        nonlocal now_s
        now_s += next(durations_s[batch])

    monkeypatch.setattr(workers, "perf_counter", lambda: now_s)

    assert time_batches_s(predict, ["short", "long"], seconds=60) == 2


def test_the_median_round_counts_and_a_failed_contender_is_left_out():
    scripted = [ScriptedWorker("coe", 1.0, 9.0, 2.0), ScriptedWorker("compiled", None, None, None)]

    assert measure(scripted, sizes=[4], seconds=0) == {Case("ResNet-50", "photos", 4): {"coe": 2.0}}


def test_networks_have_equal_weight_and_the_worst_case_is_named():
    times = {
        Case("BERT-base", "short", 1): {"coe": 1.0, "float16": 16.0},
        Case("BERT-base", "long", 1): {"coe": 1.0, "float16": 4.0},
        Case("ViT-B", "photos", 1): {"coe": 2.0, "float16": 1.0},
        Case("ViT-B", "photos", 4): {"float16": 1.0},
    }

    [row] = summary_rows(times)

    assert row == {
        "over": "float16",
        "cases": 3,
        "geometric mean": pytest.approx((8 * 0.5) ** 0.5),
        "best": 16,
        "worst": 0.5,
        "worst case": "ViT-B, photos, 1",
    }


@pytest.mark.parametrize("inputs", ["short", "long", "photos"])
def test_all_contenders_get_the_same_items(inputs, banking77):
    assert make_items(inputs, 20, banking77) == make_items(inputs, 20, banking77)


def test_answers_are_compared_with_the_questions_of_their_request():
    questions = [{"text": "", "category": name} for name in ("card", "loan") for _ in range(ITEMS_PER_REQUEST)]

    def body(answer: str, tier: int) -> bytes:
        return json.dumps({"answers": [{"answer": answer, "tier": tier}] * ITEMS_PER_REQUEST}).encode()

    # Request 1 was rejected, and request 2 starts the questions again.
    bodies = {0: body("card", 1), 2: body("card", 2), 3: body("card", 1), 5: body("loan", 1)}

    assert answer_shares(bodies, questions) == {"accuracy": 0.75, "escalated": 0.25, "degraded": 0}


@pytest.mark.slow
def test_a_worker_that_is_late_has_an_error_and_no_times(banking77):
    worker = Worker("BERT-base", "float16", Settings(banking77, banking77, (1,), "cpu", "default"))

    worker.wait_until_ready(time.monotonic())

    assert "time limit" in worker.error
    assert worker.time_batch_s("short", 1, 0) is None


@pytest.mark.slow
@pytest.mark.parametrize("engine", [None, "cuda_graphs"])
def test_coe_and_plain_transformers_compute_the_same_probabilities(engine, tmp_path):
    transformers = pytest.importorskip("transformers")
    from benchmarks.gpu.coe_runner import CoeRunner, estimate_s
    from benchmarks.gpu.plain_runners import plain_runner

    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "late", "card"]
    transformers.BertTokenizer({word: number for number, word in enumerate(words)}).save_pretrained(tmp_path / "words")

    sizes = {"num_hidden_layers": 1, "hidden_size": 24, "intermediate_size": 24, "vocab_size": len(words)}
    network = Network("transformers", NETWORKS["BERT-base"].architecture, sizes)
    folder = tmp_path / "tiny"
    save_network(network, folder, str(tmp_path / "words"))

    texts = ["late card", "card card card late"]
    runners = [CoeRunner(network, folder, len(texts), engine), plain_runner(network, folder, "cpu", "float32", None)]
    ours, plain = (runner.predict(runner.prepare(texts)) for runner in runners)

    assert ours == pytest.approx(plain, abs=1e-4)
    assert estimate_s(network, folder, texts, [1], engine)[1] > 0
