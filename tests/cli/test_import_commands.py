"""`coe import` with recorded texts, price lists and MLPerf results."""

from pathlib import Path

import pytest

import coe
from coe.cli.main import run
from tests.members.recorded_case import texts

SAMPLES = Path(__file__).parents[1] / "samples"


@pytest.fixture
def command(tmp_path, monkeypatch, capsys):
    """Return a function that runs a command in an empty folder, checks its exit code and returns its output."""
    monkeypatch.chdir(tmp_path)

    def run_command(line, exit_code=0):
        actual = run(line.split())
        output = capsys.readouterr()
        assert actual == exit_code, output.err
        return output.err if exit_code else output.out

    return run_command


def test_predictions_are_imported_with_their_costs(command):
    texts(Path())
    line = "import predictions tests.support.readers.texts:read . --costs costs.yaml -o new.npz"

    assert "remove --costs" in command(line, exit_code=2)
    assert "add --drop-uncosted" in command(f"{line} --cost listed", exit_code=2)
    command(f"{line} --cost listed --drop-uncosted")

    assert coe.read("new.npz").members == ("large",)
    assert coe.read("costs.yaml").by_token["large"].usd_per_million_prompt_tokens == 5


def test_one_task_is_imported_without_its_incomplete_models(command):
    texts(Path())
    Path("sums_questions.csv").write_text("item_id,gold\ns1,1\ns2,2\ns3,3\n")
    Path("sums_answers.csv").write_text("item_id,rare,frequent\ns1,1,1\ns2,,2\ns3,,\n")

    command("import predictions tests.support.readers.texts:read . --task sums --complete 0.5 -o new.npz")

    table = coe.read("new.npz")
    assert (table.members, table.items.tolist()) == (("frequent",), ["s1", "s2"])


def test_mlperf_results_become_batch_latencies(command):
    Path("mlperf.csv").write_text(
        "accelerator,n_accel,benchmark,scenario,samples_per_s_per_accel,p50_ms,p99_ms\n"
        "NVIDIA L4,8,resnet50,offline,8000,,\n"
        "NVIDIA L4,1,resnet50,singlestream,,0.4,0.5\n"
        "NVIDIA L4,1,resnet50,server,7000,9,14\n"
    )
    options = "--date 2026-11-20 --batch-size 64 --p99-factor 1.2 --memory-gib 1"

    command(f"import profiles mlperf mlperf.csv {options} -o new.yaml")

    (profile,) = coe.read("new.yaml").profiles
    assert {timing.batch_size: timing.latency_p50_s for timing in profile.timings} == pytest.approx(
        {1: 0.0004, 64: 0.008}
    )
