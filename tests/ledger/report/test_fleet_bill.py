"""A fleet's bill, in numbers that can be checked by hand. Each service is the plan of `report_case`."""

from dataclasses import replace

import pytest

from coe.cost.shared_nodes import price_fractions
from coe.ledger import LedgerReader
from coe.ledger.report.pricing.fleet_bill import TenantUsage, fleet_bill, with_whole_nodes
from coe.ledger.report.summarise import summarised
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.views.fleet_bill import FleetReport
from coe.types.fleets import FleetSaving
from coe.types.records import Answer, BatchRun, NodeSpan
from coe.types.tenancy import SharedNodes, Tenancy
from tests.support import factories, ledger_case
from tests.support import report_case as case

GPU = "a100-node"
HOUR_S = 3600


@pytest.fixture
def served(tmp_path):
    """Return a function that writes one service's ledger."""

    def serve(project, hours=(0, 1), *, paid=1.0, gpu_nodes=1, fleet_gpu_nodes=(1, 1), busy_s=0.0, answers=1):
        plan = case.plan()
        counts = dict.fromkeys(case.PRICES, (1, 1)) | {GPU: fleet_gpu_nodes}
        nodes = (SharedNodes(offer=plan.offer(name), min_count=a, max_count=b) for name, (a, b) in counts.items())
        plan = plan.model_copy(update={"name": project, "tenancy": Tenancy(fleet="shop", nodes=tuple(nodes))})

        start_s, end_s = (case.EPOCH_S + HOUR_S * hour for hour in hours)
        records = [
            NodeSpan(name, gpu_nodes if name == GPU else 1, paid * usd, start_s, end_s)
            for name, usd in case.PRICES.items()
        ]
        records += [Answer(f"q{n}", start_s + n, start_s + n + 0.1, 0, 0, 2.0, False) for n in range(answers)]
        records.append(BatchRun(1, "large", GPU, 1.0, 1, start_s, busy_s))

        folder = tmp_path / f"{project}-{hours[0]}"
        folder.mkdir()
        ledger_case.write(folder, records, name="run", cluster="one", plan=plan)

        sums = LedgerReader(folder, plan.fingerprint()).sums()
        totals = LedgerTotals.of_sums(plan, replace(sums, spans=with_whole_nodes(plan, sums)))
        return TenantUsage(project, plan, sums, summarised(plan, totals))

    return serve


def gpu_hours(*usages):
    return next(row.node_hours for row in fleet_bill(usages).nodes if row.node_type == GPU)


def test_a_node_counts_once_while_any_service_runs(served):
    """Both pay in full, as services do until they have seen each other."""
    assert gpu_hours(served("a", (0, 2)), served("b", (1, 3)), served("a", (5, 6))) == pytest.approx(4)


def test_a_node_of_the_fleet_counts_although_no_service_runs_on_it(served):
    assert gpu_hours(served("a", fleet_gpu_nodes=(3, 3))) == pytest.approx(3)


def test_a_node_beyond_the_plan_counts(served):
    assert gpu_hours(served("a", gpu_nodes=2), served("b")) == pytest.approx(2)


def test_autoscaled_nodes_are_the_sum_of_the_parts_that_services_pay(served):
    """Each has a node of its own, and half of a third."""
    usages = (served(name, gpu_nodes=2, paid=0.75, fleet_gpu_nodes=(1, 4)) for name in "ab")
    assert gpu_hours(*usages) == pytest.approx(3)


def test_services_pay_for_busy_gpus_and_the_rows_add_up_to_the_rent(served):
    bill = fleet_bill([served("a", paid=0.5, busy_s=900), served("b", paid=0.5, busy_s=360)])
    gpu_usd = case.PRICES[GPU] * price_fractions(case.plan().offer(GPU)).gpus

    assert [row.rent_usd.gpus for row in bill.services] == pytest.approx([gpu_usd / 4, gpu_usd / 10])
    assert sum(row.usd for row in bill.services) + bill.idle_usd.total == pytest.approx(sum(case.PRICES.values()))


def test_the_saving_is_against_whole_nodes_and_its_sources_add_up(served):
    alone = served("c", answers=HOUR_S).report.baseline.usd
    bill = fleet_bill([served(name, paid=0.5, answers=HOUR_S) for name in "ab"])
    planned = FleetSaving(baseline_usd=900, sharing_usd=300, precision_usd=0, cascades_usd=100)

    saved_usd = 2 * alone - sum(case.PRICES.values())
    assert bill.saved_usd == pytest.approx(saved_usd)
    assert bill.saving_by_source(planned) == pytest.approx(
        {"sharing": 0.75 * saved_usd, "cascades": 0.25 * saved_usd, "precision": 0}
    )


def test_paid_nodes_are_on_the_bill_once_and_leave_the_saving_unstated(served):
    offer = factories.offer("reserved", "L4", 1.0, market="reserved", quota=2, paid=True)
    reserved = SharedNodes(offer=offer, min_count=2, max_count=2)
    usages = []
    for usage in (served(name, answers=HOUR_S) for name in "ab"):
        tenancy = Tenancy(fleet="shop", nodes=(*usage.plan.tenancy.nodes, reserved))
        usages.append(usage._replace(plan=usage.plan.model_copy(update={"tenancy": tenancy})))

    bill = fleet_bill(usages)
    assert bill.rent_usd.total == pytest.approx(sum(case.PRICES.values()) + 2.0)
    assert bill.saved_usd is None


def test_all_views_have_every_service_the_idle_capacity_and_the_total(served):
    usages = [served("intent", busy_s=900), served("risk")]
    report = FleetReport("shop", fleet_bill(usages), {}, {usage.project: usage.plan for usage in usages})
    figures = report.as_dict()

    rows = [*figures["services"].values(), figures["idle"], {"usd": figures["disks_and_addresses_usd"]}]
    assert sum(row["usd"] for row in rows) == pytest.approx(figures["usd"])
    for view in (report.text(), report.page()):
        assert all(text in view for text in ("intent", "risk", "idle capacity", f"${figures['usd']:.2f} in total"))
    assert "risk: large" in report.page()
