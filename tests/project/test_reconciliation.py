"""A statement compares the node-hours in a billing export with those in the ledger, and bills each once."""

import csv
import io

import pytest

from coe.ledger.report.views.focus import focus_csv
from coe.ledger.report.views.statement import render_statement
from coe.types.billing import Charge, NodeHours
from tests.project.month_case import (
    CPU,
    FLEET_USD_PER_HOUR,
    GPU,
    HOURS,
    LARGE_GPU,
    as_focus,
    at_s,
    cloud_plan,
    cur_row,
    fleet_rows,
    november,
    serve,
    stamp,
    usd,
    write_export,
)
from tests.project.statement_case import as_csv
from tests.support.ledger_case import autoscaled_plan

DAY = range(24)


def hours_of(result, machine):
    (row,) = (row for row in result.reconciliation if row.machine == machine)
    return pytest.approx((row.in_both, row.only_in_ledger, row.only_in_export))


def notes(result):
    return " ".join(result.notes)


def without(machine, rows):
    return [row for row in rows if not row["line_item_usage_type"].endswith(machine)]


def test_the_node_hours_of_both_sources_are_printed(tmp_path):
    serve(tmp_path, DAY)
    rows = [*fleet_rows(range(2, 24)), cur_row(30, GPU, "i-late", 0.72, hours=0.5)]

    text = render_statement(november(tmp_path, write_export(tmp_path / "cur.csv", rows)))

    table = text.partition("Node-hours\n")[2].partition("\n\n")[0]
    assert [line.split() for line in table.splitlines()[1:]] == [
        [CPU, "22", "2", "0"],
        [GPU, "22", "2", "0.5"],
        [LARGE_GPU, "22", "2", "0"],
        ["=", "total", "66", "6", "0.5"],
    ]


def test_a_larger_instance_replaces_the_planned_one(tmp_path):
    serve(tmp_path, DAY)
    rows = [*without(GPU, fleet_rows(DAY)), *(cur_row(hour, "g4dn.2xlarge", "i-2", 1.0) for hour in DAY)]

    result = november(tmp_path, write_export(tmp_path / "cur.csv", rows))

    assert usd(result, kind="machines") == pytest.approx(24 * (FLEET_USD_PER_HOUR - 0.72 + 1.0))
    assert usd(result, machine="g4dn.2xlarge") == pytest.approx(24)
    assert f"24 node-hours of {GPU} are in the export as g4dn.2xlarge" in notes(result)


def test_a_cpu_node_does_not_replace_a_gpu_node(tmp_path):
    serve(tmp_path, DAY)
    rows = [*without(GPU, fleet_rows(DAY)), *(cur_row(hour, "m5.large", "i-2", 0.1) for hour in DAY)]

    result = november(tmp_path, write_export(tmp_path / "cur.csv", rows))

    assert hours_of(result, GPU) == (0, 24, 0)
    assert hours_of(result, "m5.large") == (0, 0, 24)


@pytest.mark.parametrize(("exported_hours", "expected"), [(48, (48, 0, 0)), (30, (30, 18, 0)), (50, (48, 0, 2))])
def test_a_daily_row_is_compared_with_the_whole_day(tmp_path, exported_hours, expected):
    serve(tmp_path, DAY, gpus=lambda hour: 3 if hour < 12 else 1)
    rows = [cur_row(0, GPU, "", 0.5, hours=exported_hours, length=24)]

    result = november(tmp_path, write_export(tmp_path / "cur.csv", rows))

    assert hours_of(result, GPU) == expected
    assert usd(result, machine=GPU) == pytest.approx(0.5 * exported_hours + 0.72 * expected[1])


def test_a_daily_export_fills_only_the_gaps_of_an_hourly_one(tmp_path):
    serve(tmp_path, DAY)
    hourly = write_export(tmp_path / "cur/a.csv", [cur_row(hour, GPU, "", 0.5) for hour in range(20)])
    daily = write_export(tmp_path / "focus/a.csv", as_focus([cur_row(0, GPU, "i-1", 0.5, hours=24, length=24)]))

    result = november(tmp_path, hourly, daily)

    assert usd(result, machine=GPU) == usd(result, machine=GPU, source="export") == pytest.approx(12)
    assert "repeats 20 node-hours and $10.00" in notes(result)


def test_a_revised_file_in_the_same_folder_replaces_the_earlier_one(tmp_path):
    serve(tmp_path, DAY)
    write_export(tmp_path / "cur/early.csv", fleet_rows(range(10)))
    write_export(tmp_path / "cur/final.csv", fleet_rows(DAY, price_share=0.5))

    assert usd(november(tmp_path, tmp_path / "cur"), kind="machines") == pytest.approx(12 * FLEET_USD_PER_HOUR)


@pytest.mark.parametrize("differs_in", ["bill_payer_account_id", "line_item_resource_id"])
def test_exports_of_different_accounts_or_nodes_add_up(tmp_path, differs_in):
    serve(tmp_path, DAY, gpus=lambda _: 2)
    for name in "ab":
        rows = [cur_row(hour, GPU, "", 0.5) | {differs_in: name} for hour in DAY]
        write_export(tmp_path / "cur" / name / "data.csv", rows)

    assert hours_of(november(tmp_path, tmp_path / "cur"), GPU) == (48, 0, 0)


def test_one_hour_at_two_rates_is_not_a_duplicate(tmp_path):
    serve(tmp_path, range(1))
    rows = [cur_row(0, GPU, "i-1", 0.5, hours=0.5)] * 2

    assert hours_of(november(tmp_path, write_export(tmp_path / "cur.csv", rows)), GPU) == (1, 0, 0)


def test_rows_for_ebs_bandwidth_are_not_node_hours(tmp_path):
    serve(tmp_path, range(1))
    (instance,) = as_focus([cur_row(0, GPU, "", 0.5)])
    bandwidth = instance | {"ChargeDescription": f"$0.05 for 3500 Mbps per {GPU} instance-hour (or partial hour)"}

    assert hours_of(november(tmp_path, write_export(tmp_path / "focus.csv", [instance, bandwidth])), GPU) == (1, 0, 0)


def test_an_export_saved_with_decimal_commas_and_a_total_has_the_same_cost(tmp_path):
    serve(tmp_path, DAY)
    rows = [
        {name: str(cell).replace(".", ",") if isinstance(cell, float) else cell for name, cell in row.items()}
        for row in fleet_rows(DAY, price_share=0.5)
    ]
    path = tmp_path / "cur.csv"
    path.write_text(as_csv(rows, delimiter=";") + "Total;56,16\n")

    assert usd(november(tmp_path, path), kind="machines") == pytest.approx(12 * FLEET_USD_PER_HOUR)


def test_estimated_disks_remain_only_for_the_hours_that_the_export_lacks(tmp_path):
    serve(tmp_path, DAY)
    disks = [cur_row(hour, GPU, "vol-1", 0.05) | {"line_item_usage_type": "EBS:VolumeUsage.gp3"} for hour in range(18)]

    result = november(tmp_path, write_export(tmp_path / "cur.csv", disks))

    assert usd(result, kind="disks", source="export") == pytest.approx(0.9)
    assert usd(result, kind="disks", source="estimate") == pytest.approx(usd(november(tmp_path), kind="disks") / 4)


def test_the_nodes_of_a_scoring_job_are_not_billed_twice(tmp_path, monkeypatch):
    serve(tmp_path, DAY)
    job = Charge(
        start_s=at_s(2),
        end_s=at_s(4),
        kind="machines",
        description="job",
        usd=1.44,
        quantity=2,
        unit="Hours",
        machine=GPU,
    )
    monkeypatch.setattr("coe.deploy.services.charges.charges_of_jobs", lambda _: [job])
    rows = [*fleet_rows(DAY), *(cur_row(hour, GPU, "i-job", 0.72) for hour in (2, 3))]

    result = november(tmp_path, write_export(tmp_path / "cur.csv", rows))

    assert hours_of(result, GPU) == (26, 0, 0)
    assert usd(result, use="job") == usd(result, use="job", source="export") == pytest.approx(1.44)


# --- Time without records ---


@pytest.mark.parametrize(("next_cluster", "assumed_hours"), [("one", 48), ("two", 0)])
def test_an_open_ledger_is_continued_only_within_its_cluster(tmp_path, next_cluster, assumed_hours):
    serve(tmp_path, DAY, closes=False)
    serve(tmp_path, range(72, 96), cluster=next_cluster)

    result = november(tmp_path)

    assert usd(result, kind="machines", source="ledger") == pytest.approx(48 * FLEET_USD_PER_HOUR)
    assert usd(result, kind="machines", source="estimate") == pytest.approx(assumed_hours * FLEET_USD_PER_HOUR)
    assert ("Its nodes are not billed in between" in notes(result)) == (next_cluster == "two")


def test_start_up_time_and_the_age_of_prices_are_stated(tmp_path):
    plan = autoscaled_plan((), cloud_plan())
    serve(tmp_path, range(-3, 24), plan, gpus=lambda hour: 4 if hour in (-2, 0, 12) else 1)

    result = november(tmp_path)

    assert "start-up of 6 autoscaled nodes took an estimated 0.2 node-hours ($0.144)" in notes(result)
    assert "prices are as of 2026-10-01, 32 days old" in notes(result)


def test_settings_that_also_change_closed_months_are_named(tmp_path):
    serve(tmp_path, DAY)

    assert "`billing.usd_per_month`" in notes(november(tmp_path, billing="usd_per_month: {disks: 5}"))
    assert "past months" not in notes(november(tmp_path))


# --- Google Cloud ---


def google_row(hour, description, cost, *, quantity=1.0, machine="g2-standard-4", invoice_hour=7, **more):
    return {
        "BillingAccountId": "0A-1B",
        "BillingCurrency": "USD",
        "BillingPeriodStart": stamp(invoice_hour),
        "ChargePeriodStart": stamp(hour),
        "ChargePeriodEnd": stamp(hour + 1),
        "ChargeCategory": "Usage",
        "ChargeDescription": f"{description} running in Americas",
        "BilledCost": cost,
        "EffectiveCost": cost,
        "ListCost": cost,
        "ConsumedQuantity": 3600 * quantity,
        "ConsumedUnit": "seconds",
        "ProviderName": "Google Cloud",
        "x_Labels": [{"Key": "coe_project", "Value": "tiny"}],
        "x_SystemLabels": [{"Key": "goog-compute-machine-spec", "Value": machine}] if machine else [],
        "x_Credits": [],
        **more,
    }


def google_node(hour, nodes=1, **more):
    return [
        google_row(hour, "G2 Instance Core", 0.1 * nodes, quantity=4 * nodes, **more),
        google_row(hour, "G2 Instance Ram", 0.06 * nodes, quantity=16 * nodes, **more),
        google_row(hour, "Nvidia L4 GPU", 0.56 * nodes, quantity=nodes, machine="", **more),
    ]


def test_googles_month_begins_and_ends_in_pacific_time(tmp_path):
    """Clocks go back on November 1, so the month runs from 07:00 to 08:00 UTC."""
    serve(tmp_path, range(24), cloud_plan("gcp"))
    serve(tmp_path, range(HOURS - 4, HOURS + 20), cloud_plan("gcp"))
    on_invoice = [*range(7, 24), *range(HOURS - 4, HOURS + 8)]
    rows = [row for hour in on_invoice for row in google_node(hour)]

    result = november(tmp_path, write_export(tmp_path / "focus.jsonl", rows))
    focus = list(csv.DictReader(io.StringIO(focus_csv("tiny", {}, result.charges, result.period.time_zone))))

    assert hours_of(result, "g2-standard-4") == (29, 0, 0)
    assert usd(result, machine="g2-standard-4") == pytest.approx(29 * 0.72)
    assert {(row["BillingPeriodStart"], row["BillingPeriodEnd"]) for row in focus} == {(stamp(7), stamp(HOURS + 8))}
    assert (focus[0]["ChargePeriodStart"], focus[0]["ChargePeriodEnd"]) == (stamp(7), stamp(7 + 25))


def test_googles_rows_that_were_selected_by_the_month_in_utc_keep_that_month(tmp_path):
    serve(tmp_path, DAY, cloud_plan("gcp"))
    rows = [row for hour in DAY for row in google_node(hour, BillingPeriodStart=None)]

    result = november(tmp_path, write_export(tmp_path / "focus.jsonl", rows))

    assert result.period.time_zone == "UTC"
    assert hours_of(result, "g2-standard-4") == (24, 0, 0)


def test_googles_vcpu_hours_are_converted_to_node_hours(tmp_path):
    serve(tmp_path, range(10, 12), cloud_plan("gcp"), gpus=lambda _: 2)
    rows = [*google_node(10, nodes=3), *google_node(11, nodes=1)]

    result = november(tmp_path, write_export(tmp_path / "focus.jsonl", rows))

    assert NodeHours("g2-standard-4", *map(pytest.approx, (3, 1, 1))) in result.reconciliation


def test_an_export_without_the_rows_for_gpus_gets_a_note(tmp_path):
    serve(tmp_path, range(10, 11), cloud_plan("gcp"))

    result = november(tmp_path, write_export(tmp_path / "focus.jsonl", google_node(10)[:2]))

    assert "cost $0.160 before discounts in the export, but $0.720 at the plan's prices" in notes(result)


def test_usage_on_another_invoice_is_named(tmp_path):
    serve(tmp_path, range(10, 12), cloud_plan("gcp"))
    rows = [*google_node(-100, nodes=2), *google_node(10), *google_node(11, invoice_hour=HOURS + 8)]

    result = november(tmp_path, write_export(tmp_path / "focus.jsonl", rows))

    assert usd(result, machine="g2-standard-4") == pytest.approx(2 * 0.72)
    assert "also has $1.44 for usage in other months" in notes(result)
    assert "$0.72 of this month's usage is on the invoice of another month" in notes(result)


def test_a_commitment_in_googles_focus_export_is_shared_by_its_credits(tmp_path):
    serve(tmp_path, range(10, 11), cloud_plan("gcp"))
    credit = {"x_Credits": [{"Type": "COMMITTED_USAGE_DISCOUNT", "Amount": -0.72}], "ListCost": 0.72}
    rows = [
        google_row(10, "G2 Instance Core", 0.0, quantity=4, **credit),
        google_row(10, "G2 Instance Core", 0.0, quantity=4, x_Labels=[], **credit),
        google_row(10, "Commitment v1: G2 Cpu", 0.9, x_Labels=[]),
    ]

    result = november(tmp_path, write_export(tmp_path / "focus.jsonl", rows))

    assert usd(result, pricing="committed") == pytest.approx(0.45)
