"""Quotas on families of instance types: their syntax, the optimizers, standbys, the autoscaler and cluster files."""

import itertools
import random
from contextlib import suppress

import numpy as np
import pytest

import coe
from coe.deploy.build import serve_config
from coe.deploy.manifests.cluster_files import cluster_files
from coe.errors import Infeasible, InvalidInput
from coe.placement.effort import Effort
from coe.placement.schedule import schedule
from coe.project.file import ProjectFile
from coe.project.offers import gateway_offers, named_offers, offers_of
from coe.router.fleet import Fleet, FleetPolicy, Reading, needs_fleet_policy
from coe.serving.cluster.node_groups import node_groups
from coe.types import Access, Plan, Scaling
from coe.types.loads import LoadCurve
from tests.support.fleet_case import SETUP
from tests.support.invoice_case import request_on

T4_AND_L4 = ["aws/g4dn.xlarge", "aws/g6.xlarge"]
"""Each has four vCPUs. The T4 is cheaper for its work, and the L4 does more with a part of the quota."""


def plan_within(quota, rate_per_s, machines=T4_AND_L4, **fields):
    return schedule(request_on(coe.machines(machines, quotas={"aws/g*": quota}), rate_per_s, **fields))


# --- The syntax ---


@pytest.mark.parametrize(
    ("quotas", "machine", "max_nodes"),
    [
        ({"aws/g*": "32 vCPUs"}, "aws/g6.2xlarge", 4),
        ({"aws/g*": "32 vCPUs"}, "aws/g6.12xlarge", 0),
        ({"aws/g*": "32 vCPUs"}, "aws/p5.4xlarge", None),
        ({"aws/g*": "1,024 vcpus"}, {"aws/g6.xlarge": {"quota": 3}}, 3),
        ({"aws/g*": "32 vCPUs"}, {"aws/g6.xlarge-spot": 0.3}, None),
        ({"aws/g*": "32 vCPUs", "aws/g*-spot": "8 vCPUs"}, {"aws/g6.xlarge-spot": 0.3}, 2),
        ({"aws/g*-spot": "8 vCPUs"}, "aws/g6.xlarge", None),
        ({"aws/[acdhimrtz][0-9]*": "5 vCPUs"}, "aws/c7i.large", 2),
        ({"gcp/L4": "4 GPUs"}, "gcp/g2-standard-24", 2),
        ({"gcp/A100": "1 GPU"}, "gcp/a2-highgpu-1g", 1),
        ({"gcp/L4": "4 GPUs"}, "aws/g6.xlarge", None),
        ({"gcp/L4": "4 GPUs"}, "gcp/g2-standard-4-spot", 4),
        ({"gcp/L4": "4 GPUs", "gcp/L4-spot": "8 GPUs"}, "gcp/g2-standard-4-spot", 8),
        ({"gcp": "1 GPUs"}, "gcp/n2-standard-2", None),
        ({"azure": "10 vCPUs", "azure/Standard_NC*_T4_v3": "16 cores"}, "azure/NC4as-T4-v3", 2),
    ],
)
def test_a_quota_covers_what_its_cloud_counts(quotas, machine, max_nodes):
    assert coe.machines([machine], quotas=quotas).offers[0].max_nodes == max_nodes


@pytest.mark.parametrize(
    ("quotas", "message"),
    [
        ({"aws/g*": 32}, "write `aws/g*: 32 vCPUs`"),
        ({"aws/g*": "-4 GPUs"}, "must be a whole number"),
        ({"aws/g6": "4 GPUs"}, "did you mean `aws/g6.*`"),
        ({"g*": "4 GPUs"}, "covers no instance type"),
        ({"aws/c7i*": "4 GPUs"}, "only instance types without GPUs"),
    ],
)
def test_a_quota_that_would_do_nothing_is_refused(quotas, message):
    with pytest.raises(InvalidInput) as error:
        coe.machines(T4_AND_L4, quotas=quotas)

    assert message in str(error.value)


def test_vcpus_under_machines_point_to_the_key():
    with pytest.raises(InvalidInput, match=r"quotas: \{aws/g\*: 32 vCPUs\}"):
        coe.machines([{"aws/g*": {"quota": "32 vCPUs"}}])


def test_any_text_is_a_quota_or_is_refused():
    rng = random.Random(0)
    parts = ["aws", "/", "g", "*", "[", "]", "-spot", "32", "9" * 30, " ", "vCPUs", "GPU", ",", ".", "٣", "\n"]
    for _ in range(100):
        family, amount = ("".join(rng.choices(parts, k=rng.randint(0, 4))) for _ in range(2))
        for quotas in ({family: "8 vCPUs"}, {"aws/g*": amount}):
            with suppress(InvalidInput):
                coe.machines(T4_AND_L4, quotas=quotas)


def test_a_project_applies_its_quotas_to_the_types_that_it_adds():
    keys = {"models": {"large": "models:large"}, "data": "a.csv", "machines": ["aws/g6.xlarge", "aws/g5.*"]}
    file = ProjectFile.model_validate({**keys, "quotas": {"aws": "12 vCPUs"}})

    assert gateway_offers(file, "coe.yaml").offers[-1].for_routers
    assert all(offer.family_quotas for offer in gateway_offers(file, "coe.yaml").offers)
    assert [offer.node_type for offer in named_offers(file, offers_of(file, "coe.yaml"))] == ["g6.xlarge"]


# --- Plans ---


@pytest.mark.parametrize(("quota", "max_nodes"), [("16 vCPUs", 4), ("5 GPUs", 5), ("27 vCPUs", 6)])
@pytest.mark.parametrize("effort", [Effort.BOUND, Effort.FULL])
def test_the_plan_is_the_cheapest_fleet_within_the_quota(quota, max_nodes, effort):
    plan = plan_within(quota, 690, effort=effort, is_price_only=True)

    t4, l4 = (offer.invoice_usd_per_hour for offer in coe.machines(T4_AND_L4).offers)
    fleets = (counts for counts in itertools.product(range(7), repeat=2) if sum(counts) <= max_nodes)
    cheapest = min(a * t4 + b * l4 for a, b in fleets if a * 400 / 3 + b * 1600 / 9 >= 690)

    assert plan.cost.usd_per_hour_allocation + plan.charges_usd(plan.node_counts) == pytest.approx(cheapest)
    assert Plan.model_validate_json(plan.model_dump_json()) == plan


def test_a_cheaper_type_that_takes_more_of_the_quota_does_not_hide_the_other():
    plan = plan_within("12 vCPUs", 380, [{"aws/g4dn.2xlarge": 0.3}, "aws/g4dn.xlarge"])

    assert plan.node_counts == {"g4dn.xlarge": 3}
    assert "quota: 12 of 12 vCPUs for aws/g*" in plan.explain()


def test_an_autoscaled_month_and_its_baseline_stay_within_the_quota():
    month = plan_within("4 GPUs", 690, load=LoadCurve.daily(300, 690), scaling=Scaling()).month

    for cost in (month.autoscaled, month.single_autoscaled):
        assert sum(most for _, most in cost.nodes.values()) == 4


def test_a_binding_quota_is_named_with_its_saving():
    request = request_on(coe.machines(T4_AND_L4, quotas={"aws/g*": "4 GPUs"}), 690, has_reasons=True)
    (advice,) = (each for each in schedule(request).sensitivities if each.promise == "quota")
    raised = request_on(coe.machines(T4_AND_L4, quotas={"aws/g*": "5 GPUs"}), 690)

    assert advice.change == "a quota of 5 GPUs for aws/g*"
    assert schedule(raised).cost.usd_per_hour_allocation == advice.usd_per_hour


def test_the_error_names_the_quota_of_every_cloud_and_a_limit_that_is_enough():
    machines = ["aws/g6.xlarge", "gcp/g2-standard-4"]
    with pytest.raises(Infeasible) as error:
        schedule(request_on(coe.machines(machines, quotas={"aws/g*": "8 vCPUs", "gcp/L4": "2 GPUs"}), 690))

    assert "in aws us-east-1, the quotas: 8 vCPUs for aws/g*" in str(error.value)
    assert "in gcp us-central1, the quotas: 2 GPUs for gcp/L4" in str(error.value)
    assert "a quota of 16 vCPUs for aws/g* instead of 8" in str(error.value)
    assert "a quota of 4 GPUs for gcp/L4 instead of 2" in str(error.value)
    assert plan_within("16 vCPUs", 690, machines[:1]).node_counts == {"g6.xlarge": 4}


def test_the_error_names_the_node_quotas_of_every_cloud():
    prices = coe.machines([{"aws/g6.xlarge": {"quota": 2}}, {"gcp/g2-standard-4": {"quota": 2}}])

    with pytest.raises(Infeasible, match=r"(?s)g6.xlarge 2.*g2-standard-4 2"):
        schedule(request_on(prices, 690))


# --- Autoscaling ---

SCALING = Scaling(max_cost="10x")


def autoscaled_within(quota):
    return plan_within(quota, 390, scaling=SCALING, effort=Effort.QUICK)


@pytest.mark.parametrize(("quota", "standbys"), [("4 GPUs", ["g6.xlarge"]), ("3 GPUs", [])])
def test_a_standby_must_fit_beside_the_minimum_of_the_planned_type(quota, standbys):
    plan = autoscaled_within(quota)

    assert plan.node_counts == {"g4dn.xlarge": 3}
    assert [standby.offer.node_type for standby in plan.standbys] == standbys


def test_no_readings_make_the_policy_exceed_the_quota():
    plan = autoscaled_within("20 vCPUs")
    policy = FleetPolicy(Fleet.of(plan, SCALING))
    rng = np.random.default_rng(0)
    assert needs_fleet_policy(plan, SCALING)

    totals = set()
    targets = dict.fromkeys(policy.fleet.deployments, 0)
    for now_s in range(0, 30_000, 300):
        work = rng.exponential(3)
        ready = {name: int(rng.integers(target + 1)) for name, target in targets.items()}
        targets = policy.decide(
            now_s, {name: Reading(n, work, work, rng.choice([None, n])) for name, n in ready.items()}
        )
        totals.add(sum(policy.fleet.nodes(targets).values()))

    assert max(totals) == 5


def test_cluster_files_limit_each_group_and_say_that_they_cannot_limit_the_sum():
    plan = autoscaled_within("20 vCPUs")
    groups = node_groups(plan, scaling=SCALING)
    serve = serve_config(plan, ledger_dir=None, access=Access(anyone=True), scaling=SCALING)

    assert {group.offer.node_type: group.count + group.more for group in groups} == {"g4dn.xlarge": 5, "g6.xlarge": 4}
    assert any("add up to 36 vCPUs; the quota is 20 vCPUs" in note for note in cluster_files(plan, serve, SETUP).notes)
