"""The options of `coe import` that select, rename and convert what a file holds."""

from collections import Counter
from pathlib import Path

import pytest
import yaml

import coe
from coe.cli.main import run

SAMPLES = Path(__file__).parents[1] / "samples"
LATENCIES = "Model,Accel,Trials,batchsize,50th_pct,90th_pct\n"
READER = "tests.support.readers.batch_latency:read"
PROFILES = f"import profiles {READER} latencies.csv --date 2026-01-01 --p99-factor 1.2 --memory-gib 1"


@pytest.fixture(autouse=True)
def _work_in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_answers(rows):
    lines = [f"q{row},{row % 3},I think the answer is {row % 3}.,{row // 2}" for row in range(rows)]
    Path("answers.csv").write_text("\n".join(["item,label,answer:small,content", *lines]))


def import_answers(options):
    assert run(f"import predictions plain answers.csv --extract number {options}".split()) == 0
    return coe.read("predictions.npz")


def test_predictions_are_extracted_and_split_as_specified():
    write_answers(rows=100)
    options = "--sample traffic --splits calibration=0.2,certification=0.8"

    table = import_answers(f"{options} --seed 1")

    assert (table.answers[:, 0] == table.labels).all()
    assert Counter(table.splits.tolist()) == {"calibration": 20, "certification": 80}
    assert (import_answers(f"{options} --seed 1").splits == table.splits).all()
    assert (import_answers(f"{options} --seed 2").splits != table.splits).any()


@pytest.mark.parametrize("splits", ["test", "test=0.5", "tset=1", "test=nan", "test=1.5,calibration=-0.5"])
def test_invalid_splits_are_refused(splits, capsys):
    write_answers(rows=4)

    assert run(["import", "predictions", "plain", "answers.csv", "--splits", splits]) == 2
    assert "--splits: must" in capsys.readouterr().err


@pytest.mark.parametrize(("pick", "latency_s"), [("fastest", 0.002), ("median", 0.003), ("slowest", 0.007)])
def test_pick_chooses_among_repeated_timings(pick, latency_s):
    Path("latencies.csv").write_text(LATENCIES + "".join(f"tiny,T4,100,1,{ms},{ms}\n" for ms in (7, 2, 3)))

    assert run([*PROFILES.split(), "--pick", pick, "--source", "our lab"]) == 0

    (profile,) = coe.read("profiles.yaml").profiles
    assert profile.timings[0].latency_p50_s == pytest.approx(latency_s)
    assert profile.source.startswith("our lab")


def test_unusable_timings_are_skipped_only_on_request(capsys):
    Path("latencies.csv").write_text(LATENCIES + "tiny,T4,100,1,2,2\ntiny,T4,100,2,fast,3\n")

    assert run(PROFILES.split()) == 2
    assert "latencies.csv:3: 50th_pct: must be a number" in capsys.readouterr().err
    assert run([*PROFILES.split(), "--skip-unusable"]) == 0

    (profile,) = coe.read("profiles.yaml").profiles
    assert [timing.batch_size for timing in profile.timings] == [1]


def test_instance_selects_hosted_models():
    sample = SAMPLES / "litellm.json"
    name = "ai21.j2-mid-v1"

    assert run(["import", "prices", "litellm", str(sample), "--date", "2026-01-01", "--instance", name]) == 0

    assert [price.model for price in coe.read("prices.yaml").apis] == [name]


def test_lengths_are_read_from_the_named_columns(capsys):
    Path("trace.csv").write_text("in,out\n400,20\n400,20\n")

    assert run(["import", "lengths", "trace.csv", "--prompt-column", "in", "--completion-column", "out"]) == 0

    (bucket,) = yaml.safe_load(capsys.readouterr().out)["tokens"]
    assert (bucket["prompt_tokens"], bucket["completion_tokens"]) == (1024, 64)  # the bucket's upper edges


def test_a_trace_is_sorted_with_its_items():
    Path("log.csv").write_text("t_s,item\n12.5,c\n10,a\n10.25,b\n")

    assert run(["import", "trace", "log.csv", "--item-column", "item", "--sort"]) == 0

    assert Path("trace.csv").read_text() == "t_s,item\n0.000000,a\n0.250000,b\n2.500000,c\n"
