"""The options of the file-based commands of release 0.1.0, on the project that this release stored."""

import json
import re
from pathlib import Path

import numpy as np
import pytest
import typer
import yaml

import coe
from coe.cli import legacy, main
from coe.ledger import read_ledger
from coe.methods.gates import load
from coe.types import Costs, Prices
from coe.types.records import Answer, Audit
from tests.project.stub_service import stub
from tests.support import factories, hosted_case

PLAN = (
    "plan cascade.calibrated.yaml --pool pool.yaml --predictions predictions.npz --profiles profiles.yaml "
    "--prices fleet.yaml --workload workload.yaml"
)
SIMULATE = "simulate plan.yaml --predictions predictions.npz --profiles profiles.yaml"
SEARCH = "search table.npz --costs costs.yaml --reference large --epsilon 0.05 --first 2 --last 1"
SEARCH_BY_PRICE = "search predictions.npz --profiles profiles.yaml --prices fleet.yaml --first 1 --last 1"
REPORT = "report --plan plan.yaml --ledger ledger"
BUILD = "build plan.yaml --predictions predictions.npz"
AUDITS = "kind: audits\nversion: 1\nshare: 1.0\nusd_per_hour: 100.0\n"


def read_records(ledger, kind):
    return [record for record in read_ledger(Path(ledger)).records if isinstance(record, kind)]


def read_yaml(path):
    return yaml.safe_load(Path(path).read_text())


def write_search_inputs():
    coe.write("table.npz", factories.table(n=2000))
    coe.write("costs.yaml", Costs(source="invented", per_call=factories.SERVICE_S))


def gated_tiers(front_file="front.json"):
    return [tier for point in coe.read(front_file).points for tier in point.cascade.tiers[:-1]]


def arrival_times(ledger):
    return np.sort([answer.arrival_s for answer in read_records(ledger, Answer)])


def test_every_option_of_the_release_is_accepted():
    """`options.json` was generated from the release's own command line."""
    released = json.loads(Path(__file__).with_name("options.json").read_text())
    current = typer.main.get_command(main.app)
    file_based = typer.main.get_command(legacy.app)

    for name, options in released.items():
        first, *rest = name.split()
        group = file_based.commands.get(first) or current.get_command(None, first)
        parameters = (group.commands[rest[0]] if rest else group).params
        accepted = {option for parameter in parameters for option in (*parameter.opts, *parameter.secondary_opts)}
        assert set(options) <= accepted, name


@pytest.mark.usefixtures("command")
def test_global_flags_may_precede_the_command(capsys):
    assert main.run(["--quiet", "--no-color", "explain", "plan.yaml", "--plot", "plan.svg"]) == 0
    assert capsys.readouterr().err == ""

    assert main.run(["explain", "plan.yaml", "--plot", "plan.svg"]) == 0
    assert "wrote plan.svg" in capsys.readouterr().err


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
        ("prices fleet.yaml --max-price-age 0", "fleet.yaml: offers: slow-box: its price must be at most 0 days old"),
        (f"{PLAN} --max-price-age 0", "must be at most 0 days old"),
        (f"{SEARCH_BY_PRICE} --workload workload.yaml --max-price-age 0", "must be at most 0 days old"),
        (f"{PLAN} --what-if delta=7", "--what-if delta"),
        (f"{SIMULATE} --gears gears.yaml --deployed", "coe gears: was removed"),
        (f"{BUILD} --live serve.yaml --pin accurate", "coe gears: was removed"),
        (f"{SIMULATE} --item-column item", "add --trace FILE"),
        (f"{SIMULATE} --compare ledger --format json", "leave out --format json"),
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


@pytest.mark.slow
def test_search_covers_only_the_requested_space(command):
    write_search_inputs()

    command(f"{SEARCH} --rules margin,entropy --no-carry")
    assert {tier.rule for tier in gated_tiers()} <= {"margin", "entropy"}
    assert not any(point.cascade.tiers[-1].carry for point in coe.read("front.json").points)

    command(f"{SEARCH} --method idk-entropy")
    assert {(tier.rule, len(tier.members)) for tier in gated_tiers()} == {("entropy", 1)}

    command(f"{SEARCH} --max-cost {1.01 * min(factories.SERVICE_S.values())}")
    assert {len(tier.members) for tier in gated_tiers()} == {1}

    evaluated = []
    for options in ("", "--dispatch both", "--dispatch both --rules all"):
        command(f"{SEARCH} {options}")
        evaluated.append(coe.read("front.json").evaluated)
    assert evaluated[0] < evaluated[1] < evaluated[2]


@pytest.mark.slow
def test_search_prices_calls_at_the_given_batch_size(command):
    def unit_cost(batch):
        command(f"{SEARCH_BY_PRICE} --reference careful --epsilon 0.02 --batch {batch}")
        return coe.read("front.json").unit_cost["rule-a"]

    assert unit_cost(32) < unit_cost(1) / 2


@pytest.mark.slow
def test_temperatures_and_learned_gates_survive_certification(command):
    write_search_inputs()

    command(f"{SEARCH} --temperatures --learned gates")

    cascades = [point.cascade for point in coe.read("front.json").points if len(point.cascade.tiers) > 1]
    assert all(cascade.temperatures.keys() == set(cascade.members) for cascade in cascades)
    assert any(tier.rule.startswith("gate:gates/") for tier in gated_tiers())

    for epsilon in (0.05, 0.06):
        command(f"calibrate front.json --predictions table.npz --reference large --epsilon {epsilon} -o certified.yaml")
        assert coe.read("certified.yaml").certificate.upper_bound <= epsilon


@pytest.mark.slow
def test_train_gate_uses_its_training_options(command):
    train = (
        "train-gate cascade.yaml --predictions predictions.npz --split calibration --profiles profiles.yaml "
        "--prices fleet.yaml --features max_prob,entropy --steps 5 -o gated"
    )

    def rule_with(options):
        command(f"{train} {options}")
        return coe.read("gated/cascade.yaml").tiers[0].rule  # ends with a digest of the weights

    rules = [rule_with(options) for options in ("--seed 1", "--loss log", "--steps 6", "", "", "--hidden 0")]

    gate = load(rules[-1].removeprefix("gate:"))
    assert (gate.features, len(gate.layers)) == (("max_prob", "entropy"), 1)
    assert len(set(rules)) == 5


# --- Plans ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_what_if_changes_a_price_and_writes_no_plan(command):
    stored = Path("plan.yaml").read_text()

    output = command(f"{PLAN} --what-if price.SLOW=0.2")

    assert "$219.00 -> $146.00 a month" in output  # one node for 730 hours
    assert Path("plan.yaml").read_text() == stored


@pytest.mark.slow
def test_what_if_writes_the_changed_plan_to_an_explicit_output(command):
    command(f"{PLAN} --what-if rate=50 --what-if max_accuracy_loss=0.03 --no-reasons --no-simulate -o new.yaml")

    workload = coe.read("new.yaml").workload
    assert (workload.rate_per_s, workload.max_accuracy_loss) == (50, 0.03)


def test_plan_passes_its_options_to_the_planner(command, monkeypatch):
    calls = []

    def record_call(*_inputs, **options):
        calls.append(options)
        return coe.read("plan.yaml")

    monkeypatch.setattr("coe.scheduler.api.plan", record_call)

    command(f"{PLAN} -o new.yaml")
    command(f"{PLAN} --dispatch either --no-reasons --no-simulate --time-limit 5000 -o new.yaml")

    default, changed = calls
    keys = ("any_dispatch", "reasons", "simulated")
    assert [default[key] for key in keys] == [False, True, True]
    assert [changed[key] for key in keys] == [True, False, False]
    assert default["remaining"] is None
    assert 0 < changed["remaining"]() <= 5000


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


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ("--sort name", ["fast-box", "slow-box", "small-cpu", "big-1"]),
        ("--sort accelerator", ["small-cpu", "fast-box", "slow-box", "big-1"]),
        ("--sort per-accelerator", ["small-cpu", "fast-box", "slow-box", "big-1"]),
        ("--sort age", ["slow-box", "fast-box", "small-cpu", "big-1"]),
        ("--region nowhere-*", ["slow-box"]),
        ("--market spot", ["fast-box"]),
        ("--provider p", ["big-1"]),
    ],
)
def test_prices_filters_and_sorts(command, options, names):
    cpu, slow, fast = (node.offer for node in coe.read("fleet.yaml").nodes)
    slow = slow.model_copy(update={"date": "2020-01-01"})
    fast = fast.model_copy(update={"market": "spot", "accelerators_per_node": 8})
    coe.write("prices.yaml", Prices(offers=(cpu, slow, fast), apis=(hosted_case.price(),)))

    assert [line.split()[0] for line in command(f"prices prices.yaml {options}").splitlines()] == names


# --- Simulation -------------------------------------------------------------------------------------------------------
# Numba takes seconds to compile the engine that sheds load, and no fast test needs that.


@pytest.mark.slow
def test_simulate_replays_a_scaled_trace(command):
    Path("trace.csv").write_text("t_ms\n" + "".join(f"{500 * row}\n" for row in range(100)))
    replay = f"{SIMULATE} --trace trace.csv --time-column t_ms --time-unit ms --scale 10"

    assert "100 queries in 5 s" in command(replay)
    assert "40 queries in 2 s" in command(f"{replay} --duration 2")


@pytest.mark.slow
def test_bursts_raise_the_simulated_latency(command):
    def p99_s(options):
        output = command(f"{SIMULATE} --duration 30 --replications 2 {options}")
        return float(re.search(r"latency, p99 +([\d.]+) ±", output)[1])

    assert p99_s("--arrivals bursty --burstiness 5") > 1.2 * p99_s("--arrivals poisson")


@pytest.mark.slow
def test_on_off_arrivals_have_silent_periods(command):
    command(f"{SIMULATE} --arrivals on-off --on 1 --off 3 --rate 20 --duration 200 --ledger simulated.jsonl")

    arrival_s = arrival_times("simulated.jsonl")
    gaps_s = np.diff(arrival_s)
    assert len(arrival_s) == pytest.approx(20 * 200, rel=0.35)
    assert gaps_s[gaps_s > 0.2].sum() / 200 == pytest.approx(0.75, abs=0.1)


@pytest.mark.slow
def test_diurnal_arrivals_follow_a_sine_wave(command):
    command(f"{SIMULATE} --arrivals diurnal --period 100 --swing 1 --duration 100 --ledger simulated.jsonl")

    arrival_s = arrival_times("simulated.jsonl")
    assert len(arrival_s) == pytest.approx(40 * 100, rel=0.05)
    assert np.mean(arrival_s < 50) == pytest.approx(0.5 + 1 / np.pi, abs=0.02)


@pytest.mark.slow
def test_a_trace_selects_the_items_to_replay(command):
    table = coe.read("predictions.npz").split("certification")
    first_tier = table.only(["rule-b"])
    is_accepted = first_tier.probs[:, 0].max(axis=1) > 0.96
    is_right = first_tier.answers[:, 0] == table.labels
    wrong, right = table.items[is_accepted & ~is_right][0], table.items[is_accepted & is_right][0]
    replay = f"{SIMULATE} --trace trace.csv --item-column item --split certification --format json"

    def write_trace(items):
        Path("trace.csv").write_text("t_s,item\n" + "".join(f"{row / 10},{item}\n" for row, item in enumerate(items)))

    write_trace([wrong] * 30 + [right] * 10)
    assert json.loads(command(replay))[0]["accuracy"] == 0.25

    write_trace(["point-0", right])
    assert "1 requests name items that are not in the split" in command(replay, exit_code=2)


@pytest.mark.slow
def test_the_warm_up_is_excluded_from_the_figures(command):
    (whole,) = json.loads(command(f"{SIMULATE} --duration 20 --format json"))
    (warm,) = json.loads(command(f"{SIMULATE} --duration 20 --warm-up 10 --format json"))

    assert warm["queries"] == pytest.approx(whole["queries"] / 2, rel=0.15)


@pytest.mark.slow
def test_the_engine_can_be_chosen(command):
    assert "engine: the router's own code" in command(f"{SIMULATE} --duration 1 --engine router")
    assert "engine: compiled" in command(f"{SIMULATE} --duration 1 --engine compiled")


@pytest.mark.slow
def test_a_simulation_matches_its_own_ledger(command):
    command(f"{SIMULATE} --duration 10 --ledger simulated.jsonl")

    output = command(f"{SIMULATE} --duration 10 --compare simulated.jsonl")

    differences = re.findall(r"([+-][\d.]+)%$", output, re.MULTILINE)
    assert len(differences) == 9
    assert {float(difference) for difference in differences} == {0.0}


@pytest.mark.slow
def test_a_simulation_is_compared_with_the_stored_ledger(command):
    output = command(f"{SIMULATE} --duration 10 --compare ledger")

    observed_reach = float(re.search(r"reach of tier 2 +\S+ +(\S+)", output)[1])
    assert observed_reach == pytest.approx(np.mean([answer.tier for answer in read_records("ledger", Answer)]))


@pytest.mark.slow
def test_parallel_replications_give_the_same_figures(command):
    line = f"{SIMULATE} --duration 2 --replications 2 --engine router --format json"

    assert command(f"{line} --parallel") == command(line)


@pytest.mark.slow
def test_the_simulation_gate_fails_under_overload(command):
    overload = f"{SIMULATE} --rate 20000 --duration 2"

    assert "MISSES" in command(overload)
    assert "MISSES" in command(f"{overload} --gate", exit_code=4)


@pytest.mark.slow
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
def test_build_needs_no_predictions_for_audits_with_a_threshold(command):
    Path("audits.yaml").write_text(f"{AUDITS}alarm_above: 0.2\n")

    command("build plan.yaml --audits audits.yaml -o new.yaml")

    assert read_yaml("new.yaml")["applications"][0]["args"]["audits"]["alarm_above"] == 0.2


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


@pytest.mark.slow
def test_the_report_gate_fails_if_the_latency_slo_was_missed(command):
    command(f"{SIMULATE} --rate 5000 --duration 0.5 --ledger overload.jsonl")

    command("report --plan plan.yaml --ledger overload.jsonl")
    assert "latency" in command("report --plan plan.yaml --ledger overload.jsonl --gate", exit_code=4)
