"""A classifier's last tier is a server that coe starts, one that already runs, or a hosted API, each with a log."""

import math
import os
import signal
from contextlib import closing

import numpy as np
import pytest
import yaml

import coe
from coe.cost.model import HOURS_PER_MONTH
from coe.deploy.up.serve_config import write_cluster_files
from coe.io.storage import files
from coe.ledger.report.pricing.baseline import compare
from coe.ledger.report.pricing.bill import price_usage
from coe.ledger.report.pricing.charges import service_charges
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.members.base import make_runner
from coe.members.devices.assignment import Device, placed_on
from coe.members.interface import ServerLost
from coe.placement.solver.packing import pack_nodes
from coe.project.check import local_start
from coe.project.consent import of_members
from coe.types.records import BatchRun
from coe.types.servers import ServerSpeeds, SpeedRun, TimedServer
from tests.members.servers.guard_server import usage_of
from tests.project.engine_case import (
    GUARD,
    LLAMA_8B,
    LLAMA_57B,
    PROMPT,
    guarded_project,
    running_guard,
    texts,
    write_config,
)

VLLM = "vllm serve llama --port {port} --max-model-len 4096"
PARALLEL = f"{VLLM} --tensor-parallel-size {{gpus}}"
L40S = ["aws/c7i.xlarge", "aws/g6e.xlarge"]
POLICY = "word" * 500 + PROMPT


def on_gpus(folder, serve=VLLM, sizes=LLAMA_8B, large=None, config=None, machines=L40S, **keys):
    write_config(folder, sizes, **(config or {}))
    return guarded_project(folder, {"serve": serve} | (large or {}), machines=machines, **keys)


def server_profile(project, gpu="L40S"):
    return project.profiles().find("large", gpu)


def per_gpu_per_s(project):
    return max(timing.batch_size / timing.latency_p50_s for timing in server_profile(project).timings)


def said(project):
    return " ".join(str(project.check()).split())


# --- A server that coe starts ---


@pytest.mark.slow
def test_a_server_is_planned_on_gpus_from_its_log_without_being_started(tmp_path):
    project = on_gpus(tmp_path, load="1000/s")

    plan = project.plan()

    (large,) = (placement for placement in plan.placements if placement.member == "large")
    assert (large.node_type, large.share) == ("g6e.xlarge", 1)
    assert plan.baseline.nodes >= 1000 / per_gpu_per_s(project) > large.replicas
    assert "rests on the log: large is started only on its GPUs" in said(project)
    assert plan.profile_origins[large.deployment].startswith("estimated")


@pytest.mark.slow
def test_a_policy_is_paid_once_unless_the_prefix_cache_is_off(tmp_path):
    plain = per_gpu_per_s(on_gpus(tmp_path / "plain"))
    cached = per_gpu_per_s(on_gpus(tmp_path / "cached", large={"prompt": POLICY}))
    uncached = per_gpu_per_s(on_gpus(tmp_path / "off", f"{VLLM} --no-enable-prefix-caching", large={"prompt": POLICY}))

    # 8 billion weights need 2 operations each for a token, and an L40S does 362 trillion a second at most.
    assert uncached < 362e12 / (2 * 8e9 * 500)
    assert 5 * uncached < cached < plain < 1.3 * cached


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "gpus"),
    [({}, 4), ({"quantization_config": {"quant_method": "fp8"}}, 2), ({"quantization_config": {"bits": 4}}, 1)],
)
def test_a_large_model_gets_the_gpus_that_its_weights_need(tmp_path, config, gpus):
    machines = [*L40S, "aws/g6e.12xlarge"]
    project = on_gpus(tmp_path, PARALLEL, LLAMA_57B, config=config, machines=machines)

    plan = project.plan()

    large = [placement for placement in plan.placements if placement.member == "large"]
    assert {placement.share for placement in large} == {gpus}
    for node in pack_nodes(plan):
        assert sum(p.share for p, _ in node.replicas if p.member == "large") <= node.offer.accelerators_per_node

    # The rent covers the GPU time, with the whole batch's time on each of a replica's GPUs.
    busy_gpus = plan.workload.rate_per_s * plan.stats.calls["large"] / per_gpu_per_s(project)
    assert busy_gpus < sum(placement.replicas * gpus for placement in large)
    assert plan.cost.usd_per_hour_usage < plan.cost.usd_per_hour_allocation < plan.baseline.cost.usd_per_hour_allocation


@pytest.mark.long
def test_an_autoscaled_server_on_several_gpus_is_priced_by_whole_nodes(tmp_path):
    machines = ["aws/c7i.xlarge", "aws/g6e.12xlarge"]
    project = on_gpus(tmp_path, PARALLEL, large={"gpus": 2}, machines=machines, load="3000/s", service={"scaling": {}})

    plan = project.plan()

    replicas = sum(placement.replicas for placement in plan.placements if placement.member == "large")
    assert plan.month.autoscaled.nodes["g6e.12xlarge"][1] == math.ceil(replicas / 2)


@pytest.mark.slow
def test_stated_times_and_placements_are_those_of_whole_servers(tmp_path):
    timings = {"small": {"core": {1: "0.1 ms"}}, "large": {"L40S": {8: "100 ms"}}}
    keys = {"machines": ["aws/g6e.12xlarge"], "placement": {"large": {"machine": "L40S", "nodes": 2}}}
    project = on_gpus(tmp_path, PARALLEL, large={"gpus": 2}, timings=timings, **keys)

    (large,) = (placement for placement in project.plan().placements if placement.member == "large")

    assert (large.replicas, large.share) == (4, 2)
    assert large.full_batch_s == pytest.approx(0.1)


@pytest.mark.slow
def test_imported_runs_replace_the_estimate(tmp_path):
    run = SpeedRun(prompt_tokens=50, completion_tokens=3, requests_per_s=2, first_token_s=0.3, between_tokens_s=0.1)
    timed = TimedServer(
        model="large", accelerator="L40S", runs=(run,), origin="imported", source="bench", date="2026-01-01"
    )
    files.write(tmp_path / "speeds.yaml", ServerSpeeds(servers=(timed,)))

    profile = server_profile(on_gpus(tmp_path, timings="speeds.yaml"))

    assert profile.origin == "imported"
    assert profile.timings[0].latency_p50_s == pytest.approx(0.5, rel=0.3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("large", "message"),
    [
        ({"serve": "vllm serve llama"}, "write --port"),
        ({"gpus": 3}, "write gpus: 4"),
        ({"gpus": 2}, "add --tensor-parallel-size"),
        ({"replicas": 2}, "under `placement`"),
        ({"usd_per_hour": 1}, "nodes are billed"),
        ({"promt": "{item}"}, "did you mean prompt"),
        ({"classes": {"safe": False, "unsafe": True}}, "must have quotes"),
        ({"classes": {"fine": "No"}}, "must give different words"),
        ({"serve": "my-server --port {port}"}, "parameters: 8B"),
        ({"parameters": "70B"}, "fits on none of the instance types"),
    ],
)
def test_a_wrong_entry_is_refused(tmp_path, large, message):
    with pytest.raises(coe.InvalidInput, match=message):
        on_gpus(tmp_path, large=large, rows=300).profiles()


def test_a_command_runs_only_with_consent(tmp_path):
    project = guarded_project(tmp_path, {"serve": GUARD}, rows=10)
    before = of_members(tmp_path, project.file)

    (tmp_path / "guard_server.py").write_text("print('another program')")

    assert any("guard_server.py" in action for action in before.functions)
    assert of_members(tmp_path, project.file) != before


@pytest.mark.slow
@pytest.mark.parametrize("has_log", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_server_on_cpus_is_started_here_until_its_results_are_stored(tmp_path, has_log):
    project = guarded_project(tmp_path, {"serve": GUARD, "cpus": 2}, rows=1000, has_log=has_log, load="50/s")

    report = said(project)
    starts = (tmp_path / "starts.txt").read_text()
    coe.open(tmp_path).check()

    answers = project.predictions().outputs(["large"]).answers[:, 0]
    assert answers.tolist() == ["poison" in text for text in project.data.x[:, 0]]
    assert ("repeats on 200 of 200 rows" in report) == has_log
    assert [placement.share for placement in project.plan().placements if placement.member == "large"] == [2]
    assert (tmp_path / "starts.txt").read_text() == starts


@pytest.mark.slow
def test_a_replica_gives_its_gpus_to_the_server_and_reports_its_loss(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "2,3")
    pool = guarded_project(tmp_path, {"serve": f"{GUARD} -tp {{gpus}}"}, rows=50).stages.inputs.pool
    batch = np.array([["a poison"], ["a film"]])

    with placed_on(Device("L40S", 2.0)), closing(make_runner(pool.member("large"), pool, tmp_path)) as runner:
        runner.load()
        assert runner.predict(batch).argmax(axis=1).tolist() == [1, 0]

        pid, cards, *arguments = (tmp_path / "starts.txt").read_text().split()
        (tmp_path / "guard_server.py").unlink()
        os.kill(int(pid), signal.SIGKILL)
        with pytest.raises(ServerLost):
            runner.predict(batch)

    assert (cards, arguments[-2:]) == ("[2,3]", ["-tp", "2"])


# --- A server that already runs ---

SERVERS = {"usd_per_hour": 2.0, "load": "30/s"}


@pytest.fixture(scope="module")
def running_plan(tmp_path_factory):
    with running_guard() as (_, address):
        project = guarded_project(tmp_path_factory.mktemp("running"), address | SERVERS)
        yield project, project.plan()


def nodes_usd_per_hour(plan):
    return sum(node.count * node.usd_per_hour for node in plan.nodes)


@pytest.mark.slow
def test_running_servers_are_paid_whole(running_plan):
    project, plan = running_plan
    servers = math.ceil(200 * plan.stats.calls["large"] / 30)

    assert servers == 2
    assert plan.cost.usd_per_hour_allocation == pytest.approx(nodes_usd_per_hour(plan) + 2 * 2.0)
    assert sum(line.usd for line in plan.allocation_lines) == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert sum(line.usd for line in plan.usage_lines) == pytest.approx(plan.cost.usd_per_hour_usage)
    assert plan.baseline.cost.usd_per_hour_allocation == pytest.approx(nodes_usd_per_hour(plan) + 7 * 2.0)
    assert "2 servers of large that you run" in said(project)
    assert "fees on top" not in said(project)


@pytest.mark.slow
@pytest.mark.parametrize("calls", [0, 50_000])
def test_the_bill_has_their_rent_however_few_calls_there_are(running_plan, calls):
    _, plan = running_plan
    start_s = 1_800_000_000.0
    totals = RunningTotals(plan, start_s)
    fee_usd = calls * plan.api("guard").usd_per_call
    totals.add(BatchRun(1, "large", plan.router.node_type, 1.0, calls, start_s + 1, 0.0, "ok", fee_usd), start_s + 1)

    usage = totals.usage(start_s + 3600)
    bill = price_usage(plan, usage)

    assert bill.usd == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert bill.usage_usd == pytest.approx(calls / (30 * 3600) * 2.0)
    assert sum(charge.usd for charge in service_charges(plan, bill, (start_s, start_s + 3600))) == pytest.approx(
        bill.usd
    )
    assert compare(plan, usage, bill.usd).single_usd_per_hour == plan.baseline.cost.usd_per_hour_allocation


@pytest.mark.long
def test_autoscaling_does_not_release_servers_that_coe_does_not_start(tmp_path):
    with running_guard() as (_, address):
        load = {"mean": "80/s", "peak": "200/s"}
        plan = guarded_project(tmp_path, address | SERVERS, load=load, service={"scaling": {}}).plan()

    router_usd_per_hour = nodes_usd_per_hour(plan)
    assert plan.month.autoscaled.usd == pytest.approx(HOURS_PER_MONTH * (router_usd_per_hour + 2 * 2.0))
    assert plan.month.single_autoscaled.usd == pytest.approx(HOURS_PER_MONTH * (router_usd_per_hour + 7 * 2.0))


@pytest.mark.parametrize(
    ("price", "message"),
    [
        ({"usd_per_hour": 2}, "load: 40/s"),
        ({"load": "30/s"}, "usd_per_hour: 1.86"),
        (SERVERS | {"load": "fast"}, "must be a rate"),
        (SERVERS | {"usd_per_hour": -1}, "usd_per_hour"),
        (SERVERS | {"usd_per_call": 0.1}, "remove usd_per_call"),
    ],
)
def test_a_running_server_needs_its_price_and_its_load(tmp_path, price, message):
    project = guarded_project(tmp_path, {"openai": "guard", "at": "http://127.0.0.1:1/v1"} | price, rows=50)

    with pytest.raises(coe.InvalidInput, match=message):
        _ = project.prices


# --- A hosted API ---


@pytest.mark.slow
def test_a_hosted_models_log_is_priced_like_asking_it_about_every_row(tmp_path):
    price = {"usd_per_million_prompt_tokens": 2, "usd_per_million_completion_tokens": 30}
    with running_guard() as (server, address):
        guarded_project(tmp_path, address | price)
        with pytest.raises(coe.InvalidInput, match="real requests"):
            coe.open(tmp_path).plan()
        assert server.requests == 0

        plan = coe.open(tmp_path, go_on=lambda _: True).plan()

    usages = [usage_of(PROMPT.format(item=text)) for text in texts(3000)]
    call_usd = np.mean([2 * usage["prompt_tokens"] + 30 * usage["completion_tokens"] for usage in usages]) / 1e6
    assert plan.baseline.fees_usd_per_hour == pytest.approx(200 * 3600 * call_usd, rel=0.02)
    assert server.requests < 400


def test_failed_requests_do_not_refute_a_log(tmp_path):
    with running_guard() as (server, address):
        server.status = 503
        project = guarded_project(tmp_path, address | {"usd_per_call": 0, "retries": 0}, rows=40)

        with pytest.raises(coe.Unavailable, match="40 of 40 requests failed"):
            project.predictions()


# --- Cluster files ---


@pytest.mark.slow
def test_cluster_files_install_the_server_apart_from_coe(tmp_path):
    project = on_gpus(tmp_path / "project", service={"access": {"anyone": True}, "self_check": "rows"})
    assert any("requirements.txt" in note for note in write_cluster_files(project, tmp_path / "without"))

    (project.folder / "requirements.txt").write_text("vllm==0.32.0\n")
    write_cluster_files(project, tmp_path / "cluster")

    assert "vllm" in (tmp_path / "cluster/servers.txt").read_text()
    assert "vllm" not in (tmp_path / "cluster/requirements.txt").read_text()
    assert (tmp_path / "cluster/project/llama/config.json").is_file()


@pytest.mark.slow
def test_cluster_files_name_an_api_key_without_holding_it(tmp_path, monkeypatch):
    monkeypatch.setenv("GUARD_KEY", "not-for-files")
    with running_guard() as (_, address):
        large = address | SERVERS | {"key": "GUARD_KEY"}
        project = guarded_project(
            tmp_path / "project", large, service={"access": {"anyone": True}, "kubernetes": {"ledger_volume": None}}
        )
        notes = write_cluster_files(project, tmp_path / "cluster")

    service = next(yaml.safe_load_all((tmp_path / "cluster/rayservice.yaml").read_text()))
    head = service["spec"]["rayClusterConfig"]["headGroupSpec"]["template"]["spec"]["containers"][0]
    assert "secretKeyRef" in next(entry for entry in head["env"] if entry["name"] == "GUARD_KEY")["valueFrom"]
    assert any("GUARD_KEY" in note for note in notes)
    assert not any(
        b"not-for-files" in path.read_bytes() for path in (tmp_path / "cluster").rglob("*") if path.is_file()
    )


@pytest.mark.slow
def test_a_server_for_gpus_is_not_advised_on_a_machine_without_one(tmp_path, monkeypatch):
    project = on_gpus(tmp_path, cascade=["large"])
    monkeypatch.setattr(local_start.local_hardware, "visible_gpus", list)

    assert local_start.local_obstacle(project.plan(), project.profiles()) == "large needs a GPU"
