"""Shares that are fitted to the models' memory save GPUs, and other cascades do without them."""

import itertools
from dataclasses import replace

import numpy as np
import pytest
import yaml

import coe
from coe.cost.gpu_count import gpus_in_any_order
from coe.errors import Infeasible
from coe.placement.solver.candidates import PlanningInputs, build_candidate
from coe.placement.solver.fitted_shares import with_fitted_shares
from coe.placement.solver.packing import pack_nodes
from coe.project.keys.placement_key import plan_as_yaml
from coe.router.scaling import nodes_for_replicas
from tests.support import factories
from tests.support.ensemble_case import ensemble, plan_ensemble
from tests.support.planning.timed_starter import encoder_timings, write_project

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("memory", "time", "gpus"),
    [
        pytest.param([0.31] * 6, [0.02] * 6, 2, id="thirds"),
        pytest.param([0.19] * 10, [0.02] * 10, 2, id="fifths"),
        pytest.param([0.05] * 10, [0.02] * 10, 1, id="more than eight"),
        pytest.param([0.54, 0.54, 0.44, 0.44], [0.02] * 4, 2, id="pairs"),
        pytest.param([0.69, 0.54, 0.39, 0.26], [0.02] * 4, 2, id="all different"),
        pytest.param([0.3, 0.3, 0.3, 0.05], [0.02, 0.02, 0.02, 0.95], 2, id="beside a busy model"),
        pytest.param([0.31] * 6, [0.4] * 6, 3, id="too little time"),
    ],
)
def test_models_share_gpus_if_their_memory_and_time_fit(memory, time, gpus):
    plan = plan_ensemble(memory, time)

    assert len(pack_nodes(plan)) == gpus
    assert plan.solver.status == "proved"
    assert all(p.reserved_share >= need for p, need in zip(plan.placements, memory, strict=True))


def test_a_packing_that_ray_may_not_reach_is_neither_planned_nor_proved():
    plan = plan_ensemble([0.4, 0.4, 0.3, 0.3, 0.3, 0.3], [0.02] * 6)

    assert len(pack_nodes(plan)) == 3
    assert plan.solver.status == "gap"
    assert plan.solver.bound_usd_per_hour == pytest.approx(plan.solver.usd_per_hour * 2 / 3)


def fewest_bins(sizes):
    def fit_in(count):
        assignments = itertools.product(range(count), repeat=len(sizes))
        return any(np.bincount(bins, sizes).max() <= 1 + 1e-9 for bins in assignments)

    return next(filter(fit_in, itertools.count(1)))


@pytest.mark.parametrize("seed", range(10))
def test_plans_and_proofs_agree_with_brute_force(seed):
    memory = np.random.default_rng(seed).uniform(0.13, 0.6, 6).round(2).tolist()
    plan = plan_ensemble(memory, [0.02] * 6)
    gpus = len(pack_nodes(plan))

    assert fewest_bins(memory) <= gpus <= gpus_in_any_order((share, 1) for share in memory)
    assert plan.solver.status != "proved" or gpus == fewest_bins(memory)


@pytest.mark.parametrize(
    ("memory", "time"), [([0.1] * 6, [0.3] * 6), ([0.48] * 4, [0.02] * 4), ([0.2, 0.1], [0.02, 0.02])]
)
def test_a_cascade_that_gains_no_gpu_has_no_second_problem(memory, time):
    case = ensemble(memory, time)
    inputs = PlanningInputs(case.pool, case.table, case.profiles, case.prices, factories.workload())

    assert not any(problem.is_fitted for problem in build_candidate(case.cascade, inputs).other_clusters)


def test_a_fitted_share_pays_the_fees_of_a_standard_one():
    case = ensemble([0.31] * 6, [0.02] * 6)
    inputs = PlanningInputs(case.pool, case.table, case.profiles, case.prices, factories.workload())
    problem = build_candidate(case.cascade, inputs).problem
    with_fees = replace(problem, columns=tuple(replace(column, fee_usd_per_item=1e-6) for column in problem.columns))

    fitted = with_fitted_shares(with_fees, case.cascade, case.profiles, inputs.workload, ())
    assert {column.fee_usd_per_item for column in fitted.columns} == {1e-6}


@pytest.mark.parametrize(
    ("memory", "time", "offer", "shortage", "nodes"),
    [
        ([0.31] * 6, [0.02] * 6, {"quota": 1}, "GPU memory is short: the replicas need 29.8 GiB.* have 16 GiB", 2),
        ([0.6] * 3, [0.02] * 3, {"quota": 2}, "GPU memory is short.*cannot use what is left on several", 3),
        ([0.1] * 3, [0.9] * 3, {"quota": 2}, "GPU time is short", 3),
        ([0.05] * 4, [0.02] * 4, {"quota": 1, "memory_gib": 6}, "main memory is short", 2),
    ],
)
def test_an_error_names_the_resource_that_is_short(memory, time, offer, shortage, nodes):
    with pytest.raises(Infeasible, match=shortage) as raised:
        plan_ensemble(memory, time, **offer)

    assert f"a quota of {nodes} " in raised.value.nearest[0]


def write_six_models(folder, **keys):
    names = ["a", "b", "c", "d", "e", "large"]
    write_project(
        folder,
        {name: 0.05 if name == "large" else 0.3 for name in names},
        timings={name: {"T4": encoder_timings(3.5, 0.17, 400)["T4"], "core": {1: "9 s"}} for name in names},
        memory_gib=dict.fromkeys(names, 4.2),
        cascade=[{"ask": names[:-1], "answer_if": "all agree and confidence >= 0.9"}, "large"],
        machines=["aws/g4dn.2xlarge"],
        **{"promise": {"accuracy": "within 2% of large", "p99": "300 ms", "load": "60/s"}, **keys},
    )
    return names


def test_six_models_take_two_t4s_and_can_be_kept_as_a_written_placement(tmp_path):
    write_six_models(tmp_path)
    plan = coe.open(tmp_path).plan()

    file = tmp_path / "coe.yaml"
    placement = yaml.safe_load(plan_as_yaml(plan))["placement"]
    file.write_text(file.read_text() + yaml.safe_dump({"placement": placement}))

    assert [nodes.count for nodes in plan.nodes] == [2]
    assert plan.solver.status == "proved"
    assert coe.open(tmp_path).plan().placements == plan.placements


def test_a_third_can_be_written_as_a_fraction(tmp_path):
    write_six_models(tmp_path, placement={name: {"share": "1/3"} for name in ("a", "b", "c", "d", "e", "large")})
    plan = coe.open(tmp_path).plan()

    assert {placement.share for placement in plan.placements} == {0.3333}
    assert [nodes.count for nodes in plan.nodes] == [2]


def test_an_autoscaled_ensemble_shrinks_to_the_gpus_that_its_memory_needs(tmp_path):
    promise = {"accuracy": "within 2% of large", "p99": "1 s", "load": {"mean": "300/s", "peak": "1200/s"}}
    write_six_models(tmp_path, promise=promise, service={"scaling": True})
    plan = coe.open(tmp_path).plan()

    at_floor = {p.deployment: np.array([p.min_replicas]) for p in plan.placements}
    assert plan.nodes[0].count > 2
    assert nodes_for_replicas(plan, at_floor)["g4dn.2xlarge"].tolist() == [2]
