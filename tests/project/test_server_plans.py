"""The verbs of a project with servers, its records, its measurements, and the hub."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.cli.main import run
from coe.gateway.config import read_config
from coe.gateway.hosting.plan import served_routes, server_plan
from coe.gateway.hosting.traffic import expected_traffic
from coe.placement.servers import timing
from coe.project.traffic import Traffic
from tests.gateway import gateway_case
from tests.gateway.provider_case import running
from tests.members.servers.server_case import ONE_AT_A_TIME, VLLM
from tests.support.server_plan_case import project, vllm

pytestmark = pytest.mark.slow
Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def _in_the_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def coe(capsys: Capture, line: str, code: int = 0) -> str:
    found, printed = run(line.split()), capsys.readouterr()
    assert found == code, printed.err
    return " ".join((printed.err if code else printed.out).split())


def test_dollars_worked_out_by_hand(tmp_path: Path, capsys: Capture) -> None:
    traffic = {"prompt_tokens": 400, "completion_tokens": 20, "escalated": "25%"}
    project(
        tmp_path,
        machines=[{"aws/g6e.xlarge": 2}, {"aws/c7i.large": 0.05}],
        traffic=traffic,
        promise={"load": 5, "p99": "20 s"},
    )
    found = json.loads(text := coe(capsys, "plan --json"))
    rent, fees, last = 2 + 2 + 0.05, 5 * 3600 * 0.001, 0.25 + 0.75 * 0.02
    hours = [found[phase]["usd"] / 730 for phase in ("alone", "now", "saving")]
    assert hours == pytest.approx([fees, rent + fees, rent + last * fees])
    assert found["break_even_per_s"] == pytest.approx(5 * rent / (fees * (1 - last)), rel=0.011)
    assert found["tokens"][0]["usd_per_million"] == pytest.approx(2 / (5 * 3600 * 420 / 1e6))
    assert found["tokens"][0]["break_even_per_s"] == pytest.approx(2 / 3.6)
    simulated = {each["phase"]: each["usd_per_hour"] for each in json.loads(coe(capsys, "simulate --json"))}
    assert [simulated[phase] for phase in ("alone", "now", "saving")] == pytest.approx(hours, rel=0.03)
    assert "missed" in coe(capsys, "simulate --load 100/s --seconds 60", 4)
    assert coe(capsys, "check").startswith("About $6,701 a month saved (51%)")
    assert "No savings" in coe(capsys, "plan --what-if escalated=90% aws/g6e.xlarge=3")
    Path("old.json").write_text(text)
    project(tmp_path, machines="aws/p5.4xlarge", traffic=traffic, promise={"load": 5, "p99": "20 s"})
    assert "more than the allowed 10%" in coe(capsys, "plan --against old.json --at-most 10%", 4)


def test_imported_runs_replace_the_estimate(tmp_path: Path, capsys: Capture) -> None:
    Path("run.json").write_text(json.dumps(VLLM))
    coe(capsys, "import speeds run.json --accelerator L40S --model a")
    plan = server_plan(project(tmp_path, machines="aws/g6e.xlarge", timings="speeds.yaml"))
    assert [(each.model, each.origin) for each in plan.placements] == [("a", "imported"), ("b", "estimated")]
    assert plan.of("a")[0].replicas == 3  # 20 a second, at 85% of the 10 that were measured
    assert "untested on L40S" in coe(capsys, "plan")


def test_a_server_is_measured_and_a_changed_command_is_not(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timing, "RUN_S", 0.1)
    monkeypatch.setattr(timing, "CONCURRENCIES", (1, 2))
    Path("server.py").write_text(ONE_AT_A_TIME)
    entry = {"serve": f"{sys.executable} server.py {{port}}", "gpus": 0}
    keys: dict[str, Any] = {
        "machines": {"here": 0.1},
        "traffic": {"completion_tokens": 10},
        "promise": {"load": 0.1, "p99": "60 s"},
    }
    hosted = {"openai": "b", "at": "http://b.invalid/v1", "usd_per_hour": 1}
    folder = project(tmp_path, {"a": entry, "b": hosted}, **keys)
    assert coe(capsys, "check").startswith("Savings are unknown")
    assert "coe plan --measure here" in coe(capsys, "simulate", 2)
    assert "measured" in coe(capsys, "plan --measure here")
    (option,) = served_routes(folder).options
    assert option.timed is not None
    assert [(round(each.concurrency), each.completion_tokens) for each in option.timed.runs] == [
        (1, 10),
        (2, 10),
        (1, 8),
        (1, 20),
    ]
    assert 0 < option.carries_per_s(0.99, 30) < 1 / (10 * 0.004)
    assert served_routes(project(tmp_path, {"a": entry | {"env": {"THREADS": 2}}, "b": hosted}, **keys)).untimed == [
        "a"
    ]


def test_traffic_comes_from_a_gateways_records(tmp_path: Path) -> None:
    with gateway_case.served(tmp_path, worse="at most 10%") as case:
        for number in range(160):
            case.provider.answers["b"] = "The answer is 42." if number % 5 else "The answer is 7."
            case.ask()
            case.settle()
        routes = {"gpt-4o": case.route.state.route}
    found = expected_traffic(Traffic(), routes, ["a", "dear"], tmp_path, tmp_path)
    assert (found.routes[0].escalated, found.routes[0].escalated_now) == pytest.approx((0.2, 0.2), abs=0.03)
    assert found.lengths["dear"].mean_tokens == 15
    other_models = read_config(gateway_case.config("http://other.invalid")).read_routes()
    assert expected_traffic(Traffic(), other_models, ["a"], tmp_path, tmp_path).routes[0].escalated_now == 1


def test_cluster_files_have_the_plans_machines(tmp_path: Path, capsys: Capture) -> None:
    service = {"access": {"anyone": True}, "kubernetes": {"ledger_volume": None}}
    plan = server_plan(project(tmp_path, machines="aws/g6e.xlarge", service=service))
    coe(capsys, "plan --write cluster")
    assert yaml.safe_load(Path("cluster/aws.yaml").read_text())["max_workers"] == plan.machines[0].count
    assert "vllm serve 8b" in Path("cluster/rayservice.yaml").read_text()


def test_kubernetes_options_apply_to_servers_whose_ledger_needs_a_bucket(tmp_path: Path, capsys: Capture) -> None:
    def write(code: int = 0, **service: Any) -> str:
        project(tmp_path, machines="aws/g6e.xlarge", service={"access": {"anyone": True}, **service})
        assert run(["plan", "--write", "cluster"]) == code
        return " ".join("".join(capsys.readouterr()).split())

    bucket = {"parquet": "s3://ledgers/chat"}
    assert "proofs need a place outside the pods" in write(ledger=bucket)
    assert not (tmp_path / "cluster/rayservice.yaml").exists()

    write(ledger=bucket, redis="10.0.0.9:6379", kubernetes={"fixed_ports": True, "protect_head": True})
    assert "HF_TOKEN" in (tmp_path / "cluster/rayservice.yaml").read_text()
    assert "replica-31001" in (tmp_path / "cluster/mesh-service.yaml").read_text()

    assert "set service.ledger.parquet" in write(2, kubernetes={"ledger_volume": {"claim": "ledgers"}})


def test_the_hubs_refusals_come_before_any_plan(tmp_path: Path) -> None:
    async def hub(scope: Any, _receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            code = scope["path"].split("/")[2].encode()
            await send({"type": "http.response.start", "status": 403, "headers": [(b"x-error-code", code)]})
            await send({"type": "http.response.body"})

    folder = project(tmp_path, {"a": vllm("org/GatedRepo"), "b": vllm("org/RepoNotFound"), "c": vllm("org/Blocked-7B")})
    with running(hub) as url:
        env = os.environ | {"HF_ENDPOINT": url, "HF_HOME": str(tmp_path / "hub"), "HF_HUB_OFFLINE": "0"}
        script = "from coe.cli.main import main; main()"
        done = subprocess.run([sys.executable, "-c", script, "check"], env=env, capture_output=True, text=True)
    assert done.returncode == 2
    for words in (
        f"accept it at {url}/org/GatedRepo",
        "neither a folder nor a model on the Hugging Face Hub",
        "cannot be fetched",
        "parameters: 7B",
    ):
        assert words in done.stderr
    assert len(server_plan(folder, local=True).placements) == 3


def test_hosted_latency_is_reserved_from_the_slo(tmp_path, capsys):
    project(tmp_path, machines="aws/g6e.xlarge", traffic={"hosted_latency": "4 s"})
    assert "4 s of the 20 s latency SLO are reserved for" in coe(capsys, "plan")

    project(tmp_path, machines="aws/g6e.xlarge", traffic={"hosted_latency": "19.9 s"})
    assert "traffic.hosted_latency leaves it 0.1 s" in coe(capsys, "plan", 3)


@pytest.mark.parametrize("header", ["prompt_tokens,completion_tokens", "ContextTokens,GeneratedTokens"])
def test_lengths_come_from_a_file_of_requests(tmp_path, capsys, header):
    Path("requests.csv").write_text(f"{header}\n" + "100,10\n500,30\n" * 50)
    project(tmp_path, machines="aws/g6e.xlarge", traffic={"lengths": "requests.csv"})

    expected = "Mean prompt length: 300 tokens (from requests.csv); mean completion length: 20 (from requests.csv)"
    assert expected in coe(capsys, "plan")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("words,letters\n1,2\n", "must have the columns prompt_tokens and completion_tokens"),
        ("prompt_tokens,completion_tokens\n", "has no requests"),
        ("prompt_tokens,completion_tokens\n100,many\n", "requests.csv:2: completion_tokens"),
        ("prompt_tokens,completion_tokens\n100,-5\n", "requests.csv:2: completion_tokens"),
    ],
)
def test_an_invalid_file_of_lengths_is_refused(tmp_path, capsys, content, message):
    Path("requests.csv").write_text(content)
    project(tmp_path, machines="aws/g6e.xlarge", traffic={"lengths": "requests.csv"})

    assert message in coe(capsys, "plan", 2)


def test_a_simulation_replays_the_times_and_lengths_of_a_trace(tmp_path, capsys):
    project(tmp_path, machines="aws/g6e.xlarge", promise={"load": "2/s", "p99": "60 s"})

    def simulate(completion_tokens):
        rows = [f"{second},100,{completion_tokens}" for second in range(40)]
        Path("trace.csv").write_text("\n".join(["t_s,prompt_tokens,completion_tokens", *rows]))
        phases = json.loads(coe(capsys, "simulate --trace trace.csv --seconds 19.5 --json"))
        return next(phase for phase in phases if phase["phase"] == "saving")

    short = simulate(20)
    long = simulate(200)

    assert short["requests"] == long["requests"] == 20
    assert long["latency_p50_s"] > 5 * short["latency_p50_s"]
