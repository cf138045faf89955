"""The converters turn hand-made samples in their sources' formats into folders that the benchmarks read."""

from __future__ import annotations

import base64
import io
import json
import tarfile
import tempfile
import zipfile
from pathlib import Path

import numpy as np
import pytest

from benchmarks.datasets import (
    banking77,
    bfcl,
    cifar10,
    dataset,
    evouna,
    imagenet,
    karpenter,
    llm_speed,
    mlperf,
    mmlu_pro,
    timm,
    traces,
    zeroeval,
)
from benchmarks.datasets.bfcl_calls import canonical_answer
from benchmarks.datasets.llm_prices import PRICES, PRICES_PATH
from benchmarks.datasets.tokenizer import VOCABULARY, VOCABULARY_PATH, Tokenizer
from benchmarks.gateway.recorded_replies import read_sets
from benchmarks.planning.hardware import YARDSTICK, gunzipped_rows, hardware, imagenet_throughputs
from coe.members.recorded.importing import PredictionOptions
from tests.support.readers import topk

TIMM_FILE = {
    "results/benchmark-infer-amp-nchw-pt240-cu124-rtx4090.csv": (
        "model,infer_img_size,infer_samples_per_sec,infer_step_time,infer_batch_size,param_count,infer_gmacs\n"
        "net,288,500.0,2.0,1,9.5,3.0\n"
        "net,224,800.0,1.25,1,9.5,2.0\n"
    )
}
TOKENS = [b"bc", b"ab", b"cd", b"word"]
LLM_SOURCES = {
    VOCABULARY: {VOCABULARY_PATH: b"".join(b"%s %d\n" % (base64.b64encode(t), n) for n, t in enumerate(TOKENS))},
    PRICES: {
        PRICES_PATH: {
            "hosted": {"input_cost_per_token": 2.5e-6, "output_cost_per_token": 1e-5},
            "together-ai-small": {"input_cost_per_token": 1e-7, "output_cost_per_token": 1e-7},
        }
    },
}


def encode(content):
    if isinstance(content, np.ndarray):
        buffer = io.BytesIO()
        np.save(buffer, content)
        return buffer.getvalue()
    if isinstance(content, dict | list):
        content = json.dumps(content)
    return content.encode() if isinstance(content, str) else content


def json_lines(*records):
    return "".join(json.dumps(record) + "\n" for record in records)


def store(sources, directory):
    """Write the contents of files under names without meaning, as the downloader does."""
    downloads = {repository: {} for repository in sources}
    for repository, files in sources.items():
        for path, content in files.items():
            downloads[repository][path] = Path(tempfile.mkdtemp(dir=directory), "file")
            downloads[repository][path].write_bytes(encode(content))
    return downloads


@pytest.fixture
def convert(tmp_path, monkeypatch):
    """A function that converts sources, with subsets given as hexadecimal masks, and returns the folder."""
    monkeypatch.setattr(dataset, "SUBSETS", tmp_path)

    def convert(data_set, sources, **subsets):
        for name, mask in subsets.items():
            (tmp_path / f"{name}.txt").write_text(mask + "\n")
        folder = tmp_path / data_set.name
        folder.mkdir()
        data_set.convert(store(sources, tmp_path), folder)
        return folder

    return convert


def imagenet_sources(classes):
    probabilities = np.tile([0.1, 0.30001, 0.30002, 0.1, 0.05], (4, 1))
    predictions = "keras_imagenet/net_keras_imagenet_top5"
    return {
        imagenet.PREDICTIONS: {f"{predictions}preds.npy": classes, f"{predictions}probs.npy": probabilities},
        cifar10.LABEL_ERRORS: {imagenet.IMAGE_PATHS: [f"val/n01/ILSVRC2012_val_{n:08}.JPEG" for n in (7, 9, 2, 30)]},
        timm.TIMM: TIMM_FILE,
    }


@pytest.fixture
def one_network(monkeypatch):
    monkeypatch.setattr(imagenet, "MODELS", {"keras/net": ("net", 224)})
    monkeypatch.setattr(imagenet, "SPEED_ONLY", {"other": ("net", 288)})
    monkeypatch.setattr(imagenet, "IMAGES_PER_CLASS", 2)


@pytest.mark.usefixtures("one_network")
def test_imagenet_has_the_subset_with_labels_and_the_speed_at_the_input_size(convert):
    folder = convert(imagenet.DATA_SET, imagenet_sources(np.arange(20).reshape(4, 5)), imagenet="50")

    table = topk.read(folder, PredictionOptions()).table
    assert (table.items.tolist(), table.labels.tolist(), table.answers.tolist()) == (["9", "30"], [0, 1], [[7], [17]])
    assert np.load(folder / "top5.npz")["cls"][0, 0].tolist() == [7, 6, 5, 8, 9]
    assert imagenet_throughputs(folder.parent)[0] == {"keras/net": 800.0, "other": 500.0}


@pytest.mark.usefixtures("one_network")
def test_a_pickled_array_is_refused(convert):
    with pytest.raises(ValueError, match="allow_pickle"):
        convert(imagenet.DATA_SET, imagenet_sources(np.array([{}])), imagenet="50")


def test_cifar10_has_a_column_for_each_file(convert):
    sources = {
        cifar10.PREDICTIONS: {"models/a_predictions.json": [0, 1, 2], "models/b_predictions.json": [2, 2, 1]},
        cifar10.LABEL_ERRORS: {cifar10.LABELS_PATH: np.array([0, 1, 1])},
    }
    table = topk.read(convert(cifar10.DATA_SET, sources, cifar10="a0"), PredictionOptions()).table

    assert (table.members, table.labels.tolist(), table.answers.tolist()) == (("a", "b"), [0, 1], [[0, 2], [2, 1]])


def test_timm_takes_the_setup_from_the_file_name(convert):
    (content,) = TIMM_FILE.values()
    files = {**TIMM_FILE, "results/benchmark-infer-fp32-nchw-pt221-cpu-i9_10940x-dynamo.csv": content}
    rows = gunzipped_rows(convert(timm.DATA_SET, {timm.TIMM: files}) / "timm_infer.csv.gz")

    assert [
        (row["hw"], row["precision"], row["torch"], row["compile"], row["samples_per_s"]) for row in rows[1::2]
    ] == [
        ("rtx4090", "amp", "pt240", "0", "800.0"),
        ("cpu_i9_10940x", "fp32", "pt221", "1", "800.0"),
    ]


def mlperf_submission(system, accelerator, per_node, nodes, samples_per_s):
    description = {"accelerator_model_name": accelerator, "accelerators_per_node": per_node, "number_of_nodes": nodes}
    log = f"Scenario : Offline\nSamples per second: {samples_per_s}\nResult is : VALID\n"
    return {
        f"closed/Lab/systems/{system}.json": description,
        f"closed/Lab/results/{system}/resnet50/Offline/performance/run_1/mlperf_log_summary.txt": log,
    }


def aws_section(instance_type, labels):
    rows = "".join(f" |karpenter.k8s.aws/instance-{label}|{value}|\n" for label, value in labels.items())
    return f"\n### `{instance_type}`\n#### Labels\n{rows}"


def test_prices_and_median_speeds_per_gpu_give_the_offers(convert, monkeypatch):
    old = mlperf_submission("a", YARDSTICK, 1, 1, 100) | mlperf_submission("b", "NVIDIA L4", "4", "2", 160)
    new = mlperf_submission("b", "NVIDIA L4", 2, 1, 60)
    convert(mlperf.DATA_SET, {mlperf.ROUNDS["v3.0"]: old, mlperf.ROUNDS["v4.1"]: new})

    cpu = {"cpu": 4, "memory": 8192}
    gpu = cpu | {"gpu-count": 1, "gpu-name": "l4", "gpu-memory": 22888}
    aws = {
        karpenter.AWS_PRICES: (
            '// generated at 2026-01-02T03:04:05Z\n"us-east-1": {"c5.xlarge": 0.2, "t3.xlarge": 0.1, "g6.xlarge": 0.9}'
        ),
        karpenter.AWS_INSTANCE_TYPES: "".join(
            map(aws_section, ("c5.xlarge", "t3.xlarge", "g6.xlarge"), (cpu, cpu, gpu), strict=True)
        ),
    }
    markets = {"on_demand": {"g2-standard-24": 2.0}, "spot": {"g2-standard-24": 1.0}}
    gcp = {karpenter.GCP_PRICES: {"prices": {"us-central1": markets}}}
    monkeypatch.setattr(karpenter, "GCP_G2_GPUS", {24: 2})
    machines = hardware(convert(karpenter.DATA_SET, {karpenter.AWS: aws, karpenter.GCP: gcp}).parent)

    assert machines.speed == {"L4": 0.25}
    assert [(offer.usd_per_hour, offer.accelerators_per_node, offer.date) for offer in machines.prices.offers] == [
        (0.9, 1, "2026-01-02"),
        (2.0, 2, karpenter.GCP_DAY),
        (0.2, 0, "2026-01-02"),
    ]


def test_traces_are_summed_over_clients_and_seconds(convert, monkeypatch):
    counts = b"1 " * 600 + b"2 " * 700
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:bz2") as archive:
        member = tarfile.TarInfo("workload.txt")
        member.size = len(counts)
        archive.addfile(member, io.BytesIO(counts))
    clients = {
        "data/language/m-small/chunk-0-trace.csv": "0,0,0,,0,0\n600,0.5,1,Gamma,1,1\n",
        "data/language/m-small/chunk-1-trace.csv": "0,1,1,Gamma,1,1\n600,2,1,Gamma,1,1\n",
        "data/language/m-large/chunk-0-trace.csv": "0,0.1,1,Gamma,1,1\n",
    }
    monkeypatch.setattr(traces, "NASA_DURATION_S", 1200)
    folder = convert(
        traces.DAYS, {traces.SERVEGEN: clients, traces.NASA: {"dataset/nasa/workload.tbz2": buffer.getvalue()}}
    )

    assert {path.stem: path.read_text().split() for path in folder.iterdir()} == {
        "alibaba_small": ["t_s,requests", "0,600", "600,1500"],
        "alibaba_large": ["t_s,requests", "0,60"],
        "nasa_july": ["t_s,requests", "0,600", "600,1200"],
    }


def test_the_azure_trace_is_cut_by_time(convert):
    lines = "".join(f"2023-11-16 18:15:{second}.2500000,{second},5\n" for second in (10, 11, 12, 13, 15, 20))
    source = {"data/AzureLLMInferenceTrace_conv.csv": "TIMESTAMP,ContextTokens,GeneratedTokens\n" + lines}
    (path,) = convert(traces.AZURE_LLM, {traces.AZURE: source}).iterdir()

    assert [float(row["t_s"]) for row in gunzipped_rows(path)] == [0, 1, 2, 3, 5]


def test_the_tokenizer_merges_the_lowest_rank_first(tmp_path):
    tokenizer = Tokenizer(store(LLM_SOURCES, tmp_path))

    assert [tokenizer.count(text) for text in ("", "word", "abcd", "abxcd", "word\n\nword")] == [0, 1, 3, 3, 4]


@pytest.mark.parametrize(
    ("output", "output_format"),
    [
        ([{"g": "{}"}, {"m_f": '{"y": [-1, "a"], "x": 5.0}'}], "api"),
        ("\n[m.f(y=(-1, 'a'), x=10/2), g()]", "python"),
        ("m.f(x=5, y=[-1, 'a']), g()", "python"),
        (
            '{"tool_calls": [{"name": "m.f", "arguments": {"x": 5, "y": [-1, "a"]}}, {"name": "g", "arguments": {}}]}',
            "xlam",
        ),
        (
            '<tool_call>\n{"name": "g", "arguments": {}}\n</tool_call>\n'
            '<tool_call>\n{"name": "m_f", "arguments": {"x": 5, "y": [-1, "a"]}}\n</tool_call>',
            "hermes",
        ),
    ],
)
def test_equal_calls_are_equal_strings(output, output_format):
    assert canonical_answer(output, output_format) == '[{"g":{}},{"m_f":{"x":5,"y":[-1,"a"]}}]'


@pytest.mark.parametrize(
    ("output", "output_format", "answer"),
    [
        ("No tool fits.", "api", "[]"),
        ("No tool fits.", "python", "[]"),
        ("[f(text='It's')]", "python", "-"),
        ("Error during inference: 400", "api", "-"),
        ("Call m.f({'x': 1})", "api", "-"),
        ("Call print('x')", "api", "[]"),
        ('<tool_call>\n{"name": "f", "arguments": {"x": True}}\n</tool_call>', "hermes", "-"),
    ],
)
def test_a_broken_call_differs_from_no_call(output, output_format, answer):
    assert canonical_answer(output, output_format, tools=["m_f"]) == answer


def test_code_in_an_output_is_not_run(tmp_path):
    canonical_answer(f"[f(x=1 + open({str(tmp_path / 'file')!r}, 'w').write(''))]", "python")

    assert list(tmp_path.iterdir()) == []


def test_bfcl_joins_results_scores_and_prices(convert, monkeypatch):
    monkeypatch.setattr(bfcl, "CATEGORIES", {"simple": 3})
    monkeypatch.setattr(bfcl, "MODELS", {"large": ("api", "hosted"), "local": ("python", "together-ai-small")})
    monkeypatch.setattr(bfcl, "PROMPT_MODEL", "large")
    failures = [
        {"id": index + 1, "prompt": {"id": f"simple_{index}", "question": f"Q{index}", "function": {"name": "f"}}}
        for index in range(3)
    ]
    results = "2024-08-11/result/{}/gorilla_openfunctions_v1_test_simple_result.json".format
    files = {
        results("large"): json_lines(
            *({"result": [{"f": "{}"}], "input_token_count": count, "output_token_count": 4} for count in (10, 20, 40))
        ),
        results("local"): json_lines(*[{"result": "word"}] * 3),
        "2024-08-11/score/large/simple_score.json": json_lines({"accuracy": 0.67}, failures[1]),
        "2024-08-11/score/local/simple_score.json": json_lines({"accuracy": 0}, *failures),
    }
    (recorded,) = read_sets(convert(bfcl.DATA_SET, {bfcl.RESULTS: files, **LLM_SOURCES}, bfcl="60"))
    large, local = recorded.models

    assert (recorded.kind, recorded.request(0)["messages"][0]["content"]) == ("tools", "Q1")
    assert (large.answers, large.right.tolist()) == (('[{"f":{}}]',) * 2, [False, True])
    assert large.usd == pytest.approx([90e-6, 140e-6])
    assert (local.answers, local.tokens.tolist()) == (("[]", "[]"), [[30, 1], [30, 1]])
    assert local.usd == pytest.approx([3.1e-6, 3.1e-6])


def test_a_call_that_the_leaderboard_could_not_decode_is_unreadable(convert, monkeypatch):
    monkeypatch.setattr(bfcl, "CATEGORIES", {"relevance": 2})
    monkeypatch.setattr(bfcl, "MODELS", {"model": ("python", "hosted")})
    monkeypatch.setattr(bfcl, "PROMPT_MODEL", "model")
    result = {"result": "f(x=1)", "input_token_count": 1, "output_token_count": 1}
    files = {
        "2024-08-11/result/model/gorilla_openfunctions_v1_test_relevance_result.json": json_lines(result, result),
        "2024-08-11/score/model/relevance_score.json": json_lines({"accuracy": 0.5}, {"id": 2}),
    }
    folder = convert(bfcl.DATA_SET, {bfcl.RESULTS: files, **LLM_SOURCES}, bfcl="c0")

    assert [row["model"] for row in gunzipped_rows(folder / "answers.csv.gz")] == ["-", '[{"f":{"x":1}}]']


def test_evouna_keeps_the_human_judgments(convert, monkeypatch):
    monkeypatch.setattr(evouna, "PRICE_KEYS", {"gpt4": "hosted"})
    items = [{"question": "abcd", "answer_gpt4": answer, "judge_gpt4": answer == "word"} for answer in ("word", 1901)]
    sources = {evouna.EVOUNA: {"EVOUNA/NQ.json": items, "EVOUNA/TQ.json": items}, **LLM_SOURCES}
    (recorded,) = read_sets(convert(evouna.DATA_SET, sources, evouna_nq="80", evouna_tq="40"))
    (model,) = recorded.models

    assert (recorded.kind, model.answers, model.right.tolist()) == ("text", ("word", "1901"), [True, False])
    assert model.tokens.tolist() == [[3, 1], [3, 4]]


@pytest.mark.parametrize(
    ("output", "answer"),
    [
        ('```json\n{"reasoning": "2 + 3", "answer": "$1,250.0 a day"}\n```', "1250"),
        ('{"answer": "7/2"}', "3.5"),
        ('{"reasoning": "a "quoted" word", "answer": -4}', "-4"),
        ("So it is $\\boxed{36}$", "36"),
        ('{"answer": "none"}', "-"),
        ("I cannot solve 2 + 2.", "-"),
    ],
)
def test_zeroeval_extracts_a_normalized_number(output, answer):
    assert zeroeval.extract_answer(output, "Meta-Llama-3.1-8B") == answer


def test_zeroeval_matches_a_partial_run_by_id(convert, monkeypatch):
    monkeypatch.setattr(zeroeval, "TASKS", {"math_l5": "math/"})
    monkeypatch.setattr(zeroeval, "PRICE_KEYS", {"partial": "hosted", "whole": "hosted"})
    run = [{"id": n, "answer": f"# {n}", "chat_history": ["word"], "output": [f'{{"answer": {n}}}']} for n in range(3)]
    sources = {zeroeval.ZEROEVAL: {"math/partial.json": run[2:], "math/whole.json": run}, **LLM_SOURCES}
    folder = convert(zeroeval.DATA_SET, sources, zeroeval_math_l5="60")
    (recorded,) = read_sets(folder)

    assert [row["partial"] for row in gunzipped_rows(folder / "math_l5_answers.csv.gz")] == ["", "2"]
    assert [(model.name, model.right.tolist()) for model in recorded.models] == [("whole", [True, True])]


@pytest.mark.parametrize(
    ("output", "answer"),
    [("Answer: B, so the answer is (C).", "C"), ("A or\nAnswer: B or D", "B"), ("A or\nD, maybe", "D"), ("None", "-")],
)
def test_mmlu_pro_extracts_a_letter_in_three_steps(output, answer):
    assert mmlu_pro.extract_answer(output) == answer


def test_mmlu_pro_drops_answers_to_another_version_of_a_question(convert, monkeypatch):
    monkeypatch.setattr(mmlu_pro, "MODELS", {"new": ("New", "hosted"), "old": (None, "hosted")})
    monkeypatch.setattr(mmlu_pro, "REFERENCE_MODEL", "new")
    items = [
        {"question_id": n, "question": "Q", "options": ["x", "y"], "answer": "B", "category": "law"} for n in (1, 2)
    ]
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("outputs.json", json.dumps([item | {"model_outputs": "The answer is (B)"} for item in items]))
    old = [items[0] | {"response": "A"}, items[1] | {"options": ["y", "x"], "response": "A"}]
    sources = {
        mmlu_pro.MMLU_PRO: {"eval_results/model_outputs_New_5shots.zip": buffer.getvalue()},
        mmlu_pro.GPT_4O: {"law_result.json": old},
    }
    folder = convert(mmlu_pro.DATA_SET, sources | LLM_SOURCES, mmlu_pro="60")
    (recorded,) = read_sets(folder)

    assert [row["old"] for row in gunzipped_rows(folder / "answers_reextracted.csv.gz")] == ["A", ""]
    assert (recorded.kind, recorded.models[0].right.tolist()) == ("choice", [True, True])


def test_banking77_keeps_line_breaks_in_questions(convert):
    files = {f"banking_data/{part}.csv": f'text,category\r\n"\n{part}?",card\r\n' for part in ("train", "test")}
    folder = convert(banking77.QUESTIONS, {banking77.BANKING77: files})

    assert gunzipped_rows(folder / "test.csv.gz") == [{"text": "\ntest?", "category": "card"}]


def test_teachers_answers_and_sentiments_get_their_names(convert):
    sources = {
        banking77.BANKING77: {"banking_data/categories.json": ["Refund", "card"]},
        banking77.OCATS: {
            "test.csv": "text,label,gpt-label,gpt35-label_rep\nWhere?,0,1,0\n",
            "dev.csv": "text,label,gpt-label\nWhy?,1,2\n",
        },
        banking77.SENTENCES: {"imdb.txt": "Slow\u0085and dull.  \t0\nNo tab    0\nGreat.\t1\n"},
    }
    folder = convert(banking77.TEACHERS, sources)

    answers = [(row["gpt4"], row["gpt35"]) for row in gunzipped_rows(folder / "banking77_llm_answers.csv.gz")]
    assert answers == [("Refund", "card"), ("unknown", "")]
    assert gunzipped_rows(folder / "review_sentences.csv.gz") == [
        {"text": "Slow\u0085and dull.", "label": "NEGATIVE"},
        {"text": "Great.", "label": "POSITIVE"},
    ]


def test_llm_speed_leaves_out_disaggregated_serving(convert):
    header = ["silicon_data_source", "mode", "silicon_ttft_ms", "silicon_tpot_ms", *llm_speed.COLUMNS.values()]
    rows = [["source_file=2026-01-02.csv; id=1", mode, "90.5", "8", *["1"] * 12] for mode in ("agg", "disagg")]
    sources = {
        llm_speed.AICONFIGURATOR: {llm_speed.MEASUREMENTS_PATH: "\n".join(map(",".join, [header, *rows]))},
        llm_speed.ARGONNE: {"Plots/All_results.csv": "Hardware\n"},
    }
    folder = convert(llm_speed.DATA_SET, sources)

    _, *lines = (folder / "latency_by_gpu/measured_latency.csv").read_text().splitlines()
    assert lines == ["dump 2026-01-02," + "1," * 12 + "90.5,8.0"]
    assert (folder / "llm_inference_bench/All_results.csv").read_text() == "Hardware\n"
