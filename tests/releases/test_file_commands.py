"""The options of the file-based commands of release 0.1.0, on the project that this release stored."""

import json
import re
import shutil
from pathlib import Path

import pytest
import yaml

import coe
from coe.cli.main import run
from coe.ledger import read_ledger
from coe.types import Costs
from coe.types.records import Answer, Audit
from tests import factories
from tests.project.test_bench import stub

STORED = Path(__file__).parents[1] / "stored" / "0.1.0"

PLAN = (
    "plan cascade.calibrated.yaml --pool pool.yaml --predictions predictions.npz --profiles profiles.yaml "
    "--prices fleet.yaml --workload workload.yaml"
)
SIMULATE = "simulate plan.yaml --predictions predictions.npz --profiles profiles.yaml"
REPORT = "report --plan plan.yaml --ledger ledger"
BUILD = "build plan.yaml --predictions predictions.npz"
AUDITS = "kind: audits\nversion: 1\nshare: 1.0\nusd_per_hour: 100.0\n"


@pytest.fixture
def command(tmp_path, monkeypatch, capsys):
    """Return a function that runs a command in a copy of the project, checks its exit code and returns its output."""
    shutil.copytree(STORED, tmp_path / "project")
    monkeypatch.chdir(tmp_path / "project")

    def run_command(line, exit_code=0):
        actual = run(line.split())
        output = capsys.readouterr()
        assert actual == exit_code, output.err
        return output.err if exit_code else output.out

    return run_command


def read_records(ledger, kind):
    return [record for record in read_ledger(Path(ledger)).records if isinstance(record, kind)]


def read_yaml(path):
    return yaml.safe_load(Path(path).read_text())


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("search predictions.npz --reference careful --epsilon 0.02", "pass --profiles, --prices and --workload"),
        ("calibrate cascade.yaml --predictions predictions.npz", "pass --workload, or --reference and --epsilon"),
        ("calibrate pool.yaml --predictions predictions.npz --workload workload.yaml", "must be a cascade or a front"),
        (f"{PLAN} --what-if rate", "must be KEY=VALUE"),
        (f"{PLAN} --rates 10,40", "coe gears: was removed"),
        ("diff plan.yaml plan.yaml --fail-if-cost-increases much", "must be a percentage such as 10%"),
        ("diff plan.yaml plan.yaml --fail-if-cost-increases nan", "must be a percentage such as 10%"),
        (f"{SIMULATE} --trace trace.csv --rate 10", "--trace and --rate: cannot be combined"),
        (f"{SIMULATE} --breach 0.1", "add --audits FILE"),
        ("bench http://127.0.0.1:1 --data data.npz", "--rate: is missing"),
        ("validate pool.yaml gears.yaml", "gears were removed"),
        ("prices fleet.yaml --accelerator L4", "fleet.yaml"),
    ],
)
def test_invalid_arguments_are_refused_with_their_cause(command, line, message):
    assert message in command(line, exit_code=2)


@pytest.mark.slow
@pytest.mark.parametrize("sizes", ["1,many", "0,8"])
def test_profile_refuses_invalid_batch_sizes(command, sizes):
    error = command(f"profile pool.yaml --prices fleet.yaml --batch-sizes {sizes}", exit_code=2)

    assert "--batch-sizes: must be positive integers" in error


# --- Cascades ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_calibrate_certifies_the_front_that_was_searched(command):
    coe.write("table.npz", factories.table(n=2000))
    coe.write("costs.yaml", Costs(source="invented", per_call=factories.SERVICE_S))
    guarantee = "--reference large --epsilon 0.05 --delta 0.1"

    command(f"search table.npz --costs costs.yaml {guarantee} --tiers 3 --first 1 --last 1 -o f.json --plot f.svg")
    command(f"calibrate f.json --predictions table.npz {guarantee} -o certified.yaml")

    expected = coe.certify(coe.read("f.json"), coe.read("table.npz"))
    assert coe.read("certified.yaml") == expected
    assert "<svg" in Path("f.svg").read_text()

    command("calibrate f.json --predictions table.npz --reference large --epsilon 0.1 -o looser.yaml")

    looser = coe.read("looser.yaml").certificate
    assert (looser.epsilon, looser.delta) == (0.1, 0.05)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["idk-cost-aware", "idk-cross-entropy", "policy-exact"])
def test_a_trained_gate_can_be_calibrated(command, method):
    coe.write("table.npz", factories.table(n=2000))
    coe.write("shape.yaml", factories.cascade(first=("middle",)))
    train = f"train-gate shape.yaml --predictions table.npz --split calibration --method {method} -o gated"
    costs = "" if method == "idk-cross-entropy" else "--costs middle=1,large=12.5"

    command(f"{train} {costs}")
    command("calibrate gated/cascade.yaml --predictions table.npz --reference large --epsilon 0.05 -o certified.yaml")

    certified = coe.read("certified.yaml")
    assert "gated/gate-1.safetensors" in certified.tiers[0].rule
    assert certified.certificate.upper_bound <= 0.05
    assert "--costs: must look like" in command(f"{train} --costs middle", exit_code=2)


# --- Plans ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_what_if_changes_a_price_and_writes_no_plan(command):
    output = command(f"{PLAN} --what-if price.SLOW=0.2 -o new.yaml")

    assert "$219.00 -> $146.00 a month" in output  # one node for 730 hours
    assert not Path("new.yaml").exists()


def test_explain_plots_the_plan(command):
    command("explain plan.yaml --profiles profiles.yaml --plot plan.svg")

    assert "slow-box" in Path("plan.svg").read_text()


def test_diff_fails_above_the_allowed_increase(command):
    plan = coe.read("plan.yaml")
    cost = plan.cost.model_copy(update={"usd_per_1k_allocation": 1.2 * plan.cost.usd_per_1k_allocation})
    coe.write("new.yaml", plan.model_copy(update={"cost": cost}))
    diff = "diff plan.yaml new.yaml --fail-if-cost-increases"

    assert json.loads(command(f"{diff} 0.25 --format json"))["cost_increase"] == pytest.approx(0.2)
    assert "rose by 20.0%, more than the allowed 10.0%" in command(f"{diff} 10%", exit_code=4)


def test_prices_lists_the_offers_of_an_accelerator(command):
    (line,) = command("prices fleet.yaml --accelerator SLOW --sort price").splitlines()

    assert line.split()[:2] == ["slow-box", "$0.3000"]


# --- Simulation -------------------------------------------------------------------------------------------------------


def test_simulate_replays_a_scaled_trace(command):
    Path("trace.csv").write_text("t_ms\n" + "".join(f"{500 * row}\n" for row in range(100)))
    replay = f"{SIMULATE} --trace trace.csv --time-column t_ms --time-unit ms --scale 10"

    assert "100 queries in 5 s" in command(replay)
    assert "40 queries in 2 s" in command(f"{replay} --duration 2")


def test_bursts_raise_the_simulated_latency(command):
    def p99_s(options):
        output = command(f"{SIMULATE} --duration 30 --replications 2 --parallel {options}")
        return float(re.search(r"latency, p99 +([\d.]+) ±", output)[1])

    assert p99_s("--arrivals bursty --burstiness 5") > 1.2 * p99_s("--arrivals poisson")


def test_the_simulation_gate_fails_under_overload(command):
    overload = f"{SIMULATE} --rate 20000 --duration 2"

    assert "MISSES" in command(overload)
    assert "MISSES" in command(f"{overload} --gate", exit_code=4)


def test_simulate_audits_every_early_answer(command):
    Path("audits.yaml").write_text(AUDITS)

    output = command(f"{SIMULATE} --duration 5 --audits audits.yaml --breach 0.4 --ledger simulated.jsonl")

    early = [answer for answer in read_records("simulated.jsonl", Answer) if answer.tier == 0]
    assert len(read_records("simulated.jsonl", Audit)) == len(early) > 0
    assert "a breach of 40.00% is detected after" in output


# --- The service ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_build_puts_every_settings_file_in_serve_yaml(command):
    Path("settings").mkdir()
    command("token new --name anna --add settings/tokens.yaml")
    Path("settings/access.yaml").write_text("kind: access\nversion: 1\ntokens: tokens.yaml\n")
    Path("limits.yaml").write_text("kind: ledger_limits\nversion: 1\nkeep_days: 7\n")
    Path("scaling.yaml").write_text("kind: scaling\nversion: 1\nmax_replicas: 2\n")
    Path("tracing.yaml").write_text("kind: tracing\nversion: 1\nservice_name: shop\n")
    Path("audits.yaml").write_text(AUDITS)
    settings = "--access settings/access.yaml --ledger-limits limits.yaml --scaling scaling.yaml --tracing tracing.yaml"

    command(f"{BUILD} {settings} --audits audits.yaml --port 8100 --grpc-port 9100 -o new.yaml")

    config = read_yaml("new.yaml")
    arguments = config["applications"][0]["args"]
    assert (config["http_options"]["port"], config["grpc_options"]["port"]) == (8100, 9100)
    assert arguments["access"]["tokens"] == str(Path("settings/tokens.yaml").resolve())
    assert arguments["ledger"]["keep_days"] == 7
    assert arguments["scaling"]["max_replicas"] == 2
    assert arguments["tracing"]["service_name"] == "shop"
    assert 0 < arguments["audits"]["alarm_above"] < 1
    assert "--predictions: is required" in command("build plan.yaml --uncertified --audits audits.yaml", exit_code=2)


@pytest.mark.slow
def test_build_updates_serve_yaml_for_a_live_change(command):
    command(f"{BUILD} -o serve.yaml")

    command(f"{BUILD} --live serve.yaml -o live.yaml")

    (application,) = read_yaml("live.yaml")["applications"]
    (router,) = application["deployments"]
    assert application["args"] == read_yaml("serve.yaml")["applications"][0]["args"]
    assert coe.Plan.model_validate(router["user_config"]["plan"]) == coe.read("plan.yaml")


@pytest.mark.slow
def test_build_writes_the_cloud_options_to_the_cluster_files(command):
    plan = coe.read("plan.yaml")
    cloud = {"provider": "gcp", "region": "us-central1"}
    cpu, gpu = plan.offers
    offers = (
        cpu.model_copy(update=cloud | {"instance_type": "n2-standard-2"}),
        gpu.model_copy(
            update=cloud | {"instance_type": "g2-standard-4", "accelerator": "L4", "accelerator_memory_gib": 24}
        ),
    )
    coe.write("plan.yaml", plan.model_copy(update={"offers": offers}))
    Path("access.yaml").write_text("kind: access\nversion: 1\nanyone: true\n")
    options = "--project shop --zone us-central1-b --machine-image my-image --image shop/coe:1"

    command(f"{BUILD} --access access.yaml {options} -o deploy")

    provider = read_yaml("deploy/gcp.yaml")["provider"]
    assert (provider["project_id"], provider["availability_zone"]) == ("shop", "us-central1-b")
    assert "sourceImage: my-image" in Path("deploy/gcp.yaml").read_text()
    assert "image: shop/coe:1" in Path("deploy/rayservice.yaml").read_text()


def test_bench_sends_each_row_of_the_split(command):
    with stub() as service:
        command(f"bench {service.url} --data data.npz --split test --rate 500 -o new.json")

    bench = coe.read("new.json")
    assert [answer.item for answer in bench.answers] == [f"point-{row}" for row in range(1200, 1300)]
    assert bench.rate_per_s == 500


def test_report_has_the_same_bill_in_every_format(command):
    text = command(REPORT)
    command(f"{REPORT} --format html -o report.html")

    assert command(f"{REPORT} --format markdown") == f"```\n{text}```\n"
    assert re.search(r"\$\d[\d.,]*\d", text)[0] in Path("report.html").read_text()


def test_report_refuses_the_ledger_of_another_plan(command):
    plan = coe.read("plan.yaml")
    coe.write("plan.yaml", plan.model_copy(update={"workload": plan.workload.model_copy(update={"rate_per_s": 9.0})}))

    assert "is the ledger of a different plan" in command(REPORT, exit_code=2)


def test_the_report_gate_fails_if_the_latency_slo_was_missed(command):
    command(f"{SIMULATE} --rate 5000 --duration 0.5 --ledger overload.jsonl")

    command("report --plan plan.yaml --ledger overload.jsonl")
    assert "latency" in command("report --plan plan.yaml --ledger overload.jsonl --gate", exit_code=4)
