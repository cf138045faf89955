"""Placements of language-model servers: against brute force, Mélange and the simulator, and their refusals."""

from __future__ import annotations

import math
import random
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from coe.cost.account import Account
from coe.errors import Infeasible, InvalidInput
from coe.gateway.hosting.plan import command_of, served_routes, server_plan
from coe.placement.servers.engine_settings import read_command
from coe.placement.servers.forecast import forecast
from coe.placement.servers.placement import GAP, Demand, place_servers
from coe.placement.servers.report import verdict_text
from coe.placement.servers.routes import ServedRoutes
from coe.placement.servers.simulation import run_servers
from coe.placement.simulator.arrivals import poisson, stream
from coe.types.hardware import FamilyQuota
from coe.types.servers import ServedModel
from tests.support.server_plan_case import project, vllm

SHARED = "--max-model-len 4096 --gpu-memory-utilization {memory_share}"


@pytest.fixture(scope="module")
def all_own(tmp_path_factory: pytest.TempPathFactory) -> ServedRoutes:
    return served_routes(project(tmp_path_factory.mktemp("own"), {"dear": vllm("large", parameters="32B")}))


def by_trying(routes: ServedRoutes, model: str, within_s: float) -> float:
    own = [(o.carries_per_s(0.99, within_s), o.offer.usd_per_hour) for o in routes.options if o.model.name == model]
    needed, least = routes.rates_per_s("saving")[model], math.inf
    for counts in product(range(16), repeat=len(own)):
        if sum(n * rate for n, (rate, _) in zip(counts, own, strict=True)) >= needed:
            least = min(least, sum(n * usd for n, (_, usd) in zip(counts, own, strict=True)))
    return least


@pytest.mark.slow
@pytest.mark.parametrize("rate_per_s", [0.5, 23, 90])
def test_the_plan_is_the_cheapest_of_all_and_keeps_its_promise(all_own: ServedRoutes, rate_per_s: float) -> None:
    routes = all_own.at_load(rate_per_s)
    splits = [s for option in routes.options if option.model.name == "dear" for _, s in option.curve(0.99)]
    least = min(
        by_trying(routes, "a", 20 - s) + by_trying(routes, "b", 20 - s) + by_trying(routes, "dear", s) for s in splits
    )
    plans = routes.place_all()
    assert plans["saving"].plan.rent_usd_per_hour == pytest.approx(least, rel=GAP)
    arrival_s = poisson(stream(1, "arrivals"), rate_per_s, 10_000 / rate_per_s)
    for phase, placed in [*plans.items(), ("saving", plans["now"])]:
        assert run_servers(routes, phase, placed, arrival_s, arrival_s[-1]).latency_s <= 20


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # PuLP announces its next release
def test_one_model_is_never_dearer_than_with_melange(all_own: ServedRoutes) -> None:
    melange = pytest.importorskip("tests.support.planning.melange", reason="needs PuLP")

    own = {option.offer.node_type: option for option in all_own.options if option.model.name == "b"}
    for rate, within_s in product((3, 70, 333), (3, 8)):
        carried = {name: [option.carries_per_s(0.99, within_s)] for name, option in own.items()}
        theirs = melange.melange_usd_per_hour([rate], carried, {name: o.offer.usd_per_hour for name, o in own.items()})
        ours = place_servers(all_own.options, {"b": Demand(rate, within_s=within_s)}, all_own.offers, all_own.workload)
        assert ours.plan.rent_usd_per_hour <= theirs + 1e-6


def test_servers_and_their_gateway_share_a_quota(all_own: ServedRoutes) -> None:
    def vcpus_within(limit: int) -> float:
        account = Account((FamilyQuota(family="aws", limit=limit, unit="vCPUs"),))
        options = [replace(option, offer=account.apply([option.offer])[0]) for option in all_own.options]
        plan = place_servers(options, {"b": Demand(0.1)}, account.apply(all_own.offers), all_own.workload).plan
        return sum(each.count * each.offer.vcpus for each in plan.nodes)

    assert vcpus_within(6) == 6
    with pytest.raises(Infeasible, match=r"(?s)at most 5 vCPUs for aws.*a quota of 6 vCPUs for aws"):
        vcpus_within(5)


def test_servers_pay_for_the_empty_parts_of_their_machine(all_own: ServedRoutes) -> None:
    option = next(option for option in all_own.options if option.model.name == "b")
    used = option.offer.model_copy(update={"part_of": "box"})
    empty = used.model_copy(update={"node_type": "other-part", "usd_per_hour": 0.25})

    plan = place_servers(
        [replace(option, offer=used)], {"b": Demand(0.1)}, [used, empty], all_own.workload, with_gateway=False
    ).plan

    assert [(each.offer, each.count) for each in plan.machines] == [(used, 1), (empty, 1)]
    assert sum(p.usd_per_hour for p in plan.placements) == pytest.approx(used.usd_per_hour + 0.25)


@pytest.mark.slow
def test_nothing_is_saved_beside_a_large_model_on_one_machine(all_own: ServedRoutes) -> None:
    found = forecast(all_own.at_load(2))
    text = " ".join(verdict_text(found).split())
    assert text.startswith("No savings")
    assert "dear handles the whole load on 1 x p5.4xlarge" in text
    assert found.break_even_per_s is not None
    for factor, pays in ((0.98, False), (1, True)):
        routes = all_own.at_load(factor * found.break_even_per_s)
        assert (routes.cost_usd_per_hour("saving") < routes.cost_usd_per_hour("alone")) == pays


def test_the_large_model_carries_everything_until_the_route_saves(all_own: ServedRoutes) -> None:

    routes = all_own.at_load(60)
    large = {phase: placed.of("dear")[0].count for phase, placed in routes.place_all().items()}
    assert (
        large["saving"]
        < large["alone"]
        == large["now"]
        == replace(routes, reserve=1).place("saving").of("dear")[0].count
    )


@pytest.mark.parametrize(("shares", "cards"), [((0.6, 0.4, 1), 2), ((0.6, 0.6, 0.6), 3), ((None, None, None), 1)])
def test_shares_pack_on_whole_cards(tmp_path: Path, shares: tuple[float | None, ...], cards: int) -> None:
    models = {name: vllm("4b", SHARED, gpus=share) for name, share in zip(("a", "b", "dear"), shares, strict=True)}
    plan = server_plan(project(tmp_path, models, machines="aws/p5.4xlarge", promise=None))
    assert plan.machines[0].count == cards
    assert sum(each.replicas * each.usd_per_hour for each in plan.placements) == pytest.approx(plan.rent_usd_per_hour)


def test_tensor_parallelism_is_chosen_where_the_command_takes_it(tmp_path: Path) -> None:
    large = vllm("70b", "--max-model-len 4096 -tp {gpus}")
    assert (
        server_plan(project(tmp_path, {"dear": large}, machines="aws/g6e.12xlarge", promise=None)).of("dear")[0].gpus
        == 4
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("promise", "machines"),
    [
        ({}, {"g6e.xlarge": 2}),
        ({"spot": 1}, {"g6e.2xlarge": 2}),
        ({"survive_node_loss": True}, {"g6e.xlarge": 2, "g6e.2xlarge": 2}),
    ],
)
def test_spot_and_the_loss_of_a_machine(tmp_path: Path, promise: dict[str, Any], machines: dict[str, int]) -> None:
    offers = ["aws/g6e.xlarge", {"aws/g6e.2xlarge": {"usd_per_hour": 0.5, "market": "spot"}}]
    plan = server_plan(project(tmp_path, machines=offers, promise={"load": 1, "p99": "30 s", **promise}))
    assert {each.node_type: each.count for each in plan.machines} == machines


@pytest.mark.parametrize(
    ("entry", "message", "mended"),
    [
        # vllm-project/vllm issue 6689: this model runs on an L4 only with a shorter context
        (vllm("8b", ""), "131,072 tokens.*with --max-model-len 4096 it fits on L4; or aws/g6e.xlarge", vllm("8b")),
        (vllm("70b"), r"131.4 GiB of weights.*aws/\S+ .* would fit with gpus: \d", None),
        (vllm("8b", SHARED, gpus=0.5), "would fit with gpus: 1", vllm("8b", SHARED, gpus=1)),
        (vllm("4b", gpus=0.5), "add --gpu-memory-utilization {memory_share}", vllm("4b", SHARED, gpus=0.5)),
        (vllm("4b", gpus=1.5), "must be an integer when above 1", None),
        (vllm("4b", "--gpu-memory-utilization 90"), "more than the memory of a whole GPU", None),
        (vllm("4b", "--gpu-memory-utilization=0.6", gpus=0.5), "must use a smaller share", None),
        (vllm("4b", "-tp 2", gpus=1), "write gpus: 2", None),
        (vllm("4b", gpus=2), "would use only one", None),
        (vllm("4b", machines="H200"), "one of the project's instance types", vllm("4b", machines="L4")),
        (vllm("4b", parameters=8), "such as 8B", vllm("4b", parameters="8B")),
    ],
)
def test_refusals_have_remedies_that_work(tmp_path: Path, entry: Any, message: str, mended: Any) -> None:
    with pytest.raises(InvalidInput, match=f"models.b.*{message}"):
        server_plan(project(tmp_path, {"b": entry}, machines="aws/g6.xlarge", promise=None))
    if mended:
        assert server_plan(project(tmp_path, {"b": mended}, machines="aws/g6.xlarge", promise=None)).of("b")


def test_shares_above_the_only_card_are_named(tmp_path: Path) -> None:
    models = {"a": vllm("4b", SHARED, gpus=0.5), "b": vllm("8b", SHARED, gpus=0.6)}
    with pytest.raises(Infeasible, match=r"(?s)a 0.5, b 0.6.*2 x g6e.xlarge"):
        server_plan(project(tmp_path, models, machines=[{"aws/g6e.xlarge": {"quota": 1}}], promise=None))


@pytest.mark.parametrize(
    "entry",
    [
        {"serve": "vllm serve org/m \\\n --tensor_parallel_size=2 --max-model-len 8K"},
        {"serve": "python3 -m sglang.launch_server --model-path org/m --tp-size 2 --context-length 8192"},
        {"serve": "M=org/m sh -c 'exec trtllm-serve $M --tp_size 2 --max_seq_len 8192'"},
        {
            "ray_llm": {
                "model_loading_config": {"model_source": "org/m"},
                "engine_kwargs": {"tensor_parallel_size": 2, "max_model_len": 8192},
            }
        },
    ],
)
def test_commands_of_several_engines(entry: dict[str, Any]) -> None:
    command = command_of(ServedModel(**entry))
    assert (command.model, command.cards, command.context_tokens) == ("org/m", 2, 8192)


def test_any_words_are_read() -> None:
    words = [
        "-tp",
        "--max-model-len",
        "--max-num-seqs",
        "serve",
        "0",
        "-1",
        "1e999",
        "9" * 400,
        ".",
        "=",
        "",
        "0.5",
        "²",
    ]
    rng = random.Random(0)
    for _ in range(1000):
        command = read_command(rng.choices(words, k=5))
        assert command.slots >= 1
        assert command.cards != 0


def test_a_folder_does_not_name_the_engine() -> None:
    assert read_command(["/opt/vllm-env/bin/llama-server", "-m", "small.gguf"]).engine is None
    assert read_command(["/opt/vllm-env/bin/python", "-m", "sglang.launch_server"]).engine == "sglang"
