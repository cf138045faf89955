"""A project's statement: by month, at the prices of a cloud's export, and in the columns of FOCUS.

The service runs from 22:00 on the last of November to 02:00, on machines for $0.72, $3.60 and $0.36 an hour.
"""

from __future__ import annotations

import csv
import gzip
import io
import json
import re
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pyarrow as pa
import pytest
from pyarrow import parquet

import coe
from coe.cli.main import run
from coe.cost.sources.exports import read_export
from coe.deploy.services.statement import statement
from coe.errors import InvalidInput
from coe.ledger import Ledger
from coe.ledger.report.views.focus import focus_csv
from coe.ledger.report.views.statement import render_statement
from coe.ledger.report.views.text import render_text
from coe.opening import kind_of
from coe.types.billing import Charge, Statement
from coe.types.records import Answer, NodeSpan
from tests.gateway.gateway_case import ledger
from tests.project.statement_case import Rows, as_csv, at, aws_export, aws_rows, gateway_project, project
from tests.support.ledger_case import PLAN, START_S, write


def usd(found: Statement, **like: object) -> float:
    return sum(c.usd for c in found.charges if all(getattr(c, key) == value for key, value in like.items()))


def test_the_months_add_up_to_the_report_with_the_clouds_other_charges(tmp_path: Path) -> None:
    own = project(tmp_path, billing="usd_per_month: {load_balancer: 73}")
    report, months = own.report(), [statement(kind_of(own), month=month) for month in ("2026-11", "2026-12")]
    wanted = {
        "disks": 12 * 12 / 730,
        "addresses": 0.06,
        "load_balancer": 0.4,
        "zone_traffic": None,
        "control_plane": 0.4,
    }
    assert {line.kind: line.usd for line in report.cloud_lines} == pytest.approx(wanted)
    assert re.search(r"traffic between zones +unknown", render_text(report))
    assert [usd(month, kind="machines") for month in months] == pytest.approx([2 * 4.68] * 2)
    assert sum(map(usd, months)) == pytest.approx(report.cost("allocation").usd + sum(filter(None, wanted.values())))
    with pytest.raises(InvalidInput, match="has no charges in 2027-01"):
        statement(kind_of(own), month="2027-01")


@pytest.mark.parametrize("form", ["csv.gz", "zip", "saved.csv", "v2.csv.gz", "v2.parquet"])
def test_aws_commitments_and_spot_count_as_paid_and_later_hours_as_planned(tmp_path: Path, form: str) -> None:
    own = project(tmp_path)
    found = statement(kind_of(own), exports=[aws_export(tmp_path / "cur", form)])
    assert (usd(found, pricing="spot"), usd(found, pricing="committed")) == pytest.approx((0.75, 6.6))
    for kind, hourly in {"disks": 0.05, "addresses": 0.015, "load_balancer": 0.0225, "zone_traffic": 0.3}.items():
        assert usd(found, kind=kind, source="export") == pytest.approx(3 * hourly)
    assert usd(found, kind="machines", source="ledger") == pytest.approx(4.68)
    assert usd(found, kind="addresses", source="estimate") == pytest.approx(0.015)
    assert usd(found, kind="control_plane", source="estimate") == pytest.approx(0.4)
    assert "1 node-hours of p4d.24xlarge ($3.60) are only in the ledger" in " ".join(render_statement(found).split())
    large = {"model": "large", "kind": "machines", "end_s": START_S + 7200}
    assert usd(found, **large) == pytest.approx(usd(statement(kind_of(own)), **large) * 2.0 / 3.6)


def google_rows() -> Rows:
    def row(sku: str, cost: float, credit: float = 0.0, label: str = "tiny", machine: str = "") -> dict[str, Any]:
        return {
            "sku": {"description": sku},
            "usage_start_time": at(0, "%Y-%m-%d %H:%M:%S UTC"),
            "usage_end_time": at(1, "%Y-%m-%d %H:%M:%S UTC"),
            "labels": [{"key": "coe_project", "value": label}] * bool(label),
            "system_labels": [{"key": "compute.googleapis.com/machine_spec", "value": machine}] * bool(machine),
            "cost": cost,
            "currency": "EUR",
            "currency_conversion_rate": 0.5,
            "credits": [{"amount": credit, "type": "COMMITTED_USAGE_DISCOUNT"}] * bool(credit),
        }

    return [
        row("A2 Instance Core running in Americas", 1.0, -1.0, machine="a2-highgpu-1g"),
        row("A2 Instance Core running in Americas", 3.0, -3.0, "another"),
        row("Commitment v1: A2 Cpu in Americas for 1 Year", 2.4, label=""),
        row("Nvidia L4 GPU attached to Spot Preemptible VMs running in Americas", 0.1, machine="g2-standard-4"),
        row("Storage PD Capacity", 0.01),
        row("Network Inter Zone Data Transfer Out", 0.02),
    ]


@pytest.mark.parametrize("form", ["lines", "list", "parquet"])
def test_machines_that_googles_credits_cover_pay_their_share_of_the_commitment(tmp_path: Path, form: str) -> None:
    rows, path = google_rows(), tmp_path / "000000000000"
    if form == "parquet":
        parquet.write_table(pa.Table.from_pylist(rows), path)
    else:
        path.write_text(json.dumps(rows, indent=1) if form == "list" else "\n".join(map(json.dumps, rows)))
    found = statement(kind_of(project(tmp_path, "gcp")), exports=[path])
    assert usd(found, pricing="committed", machine="a2-highgpu-1g") == pytest.approx(2.4 / 4 / 0.5)
    assert (usd(found, pricing="spot"), usd(found, kind="zone_traffic")) == pytest.approx((0.2, 0.04))
    assert usd(found, machine="e2-medium", source="ledger") == pytest.approx(4 * 0.36), "it has no label"


def test_a_focus_export_needs_its_tag_and_its_exchange_rate(tmp_path: Path) -> None:
    row = {
        **{
            "ChargePeriodStart": "2026-11-30T00:00Z",
            "ChargePeriodEnd": "2026-12-02 00:00:00",
            "ChargeCategory": "Usage",
        },
        **{"ChargeDescription": "Virtual Machines NCasT4 v3 Series", "ProviderName": "AWS", "RegionId": "NULL"},
        **{"BilledCost": 0, "EffectiveCost": "1.0E1", "BillingCurrency": "CHF", "PricingCategory": "Committed"},
        "Tags": '{"user:Team": "Search"}',
    }
    (path := tmp_path / "focus.csv").write_text(as_csv([row]))
    with pytest.raises(InvalidInput, match="has no row with the tag coe_project=tiny"):
        statement(kind_of(project(tmp_path)), exports=[path])
    text = "name: tiny\nmodels: {a: a.onnx}\nservice: {billing: {export_tags: {team: search}, %s}}"
    (tmp_path / "coe.yaml").write_text(text % "")
    with pytest.raises(InvalidInput, match="needs an exchange rate"):
        statement(kind_of(coe.open(tmp_path)), exports=[path])
    (tmp_path / "coe.yaml").write_text(text % "usd_per_currency: {CHF: 1.2}")
    assert usd(
        statement(kind_of(coe.open(tmp_path)), month="2026-12", exports=[path]), kind="machines"
    ) == pytest.approx(6.0)


def test_export_gets_a_note_for_a_missing_hour_and_an_error_for_a_missing_cost(tmp_path: Path) -> None:
    own, path, rows = project(tmp_path), tmp_path / "cur.csv", aws_rows()
    path.write_text(as_csv(rows[1:]))
    notes = statement(kind_of(own), exports=[path]).notes
    assert any(note.startswith("2 node-hours of g4dn.xlarge ($1.44) are only in the ledger") for note in notes)
    path.write_text(as_csv([{**rows[0], "lineItem/UnblendedCost": ""}]))
    with pytest.raises(InvalidInput, match="cur.csv:2: lineItem/UnblendedCost"):
        statement(kind_of(own), exports=[path])


def test_two_versions_of_a_month_count_once(tmp_path: Path) -> None:
    for version in ("20261201T050000Z", "20261201T130000Z"):
        aws_export(tmp_path / "cur" / version, "csv.gz")
    kind = kind_of(project(tmp_path))

    both = statement(kind, exports=[tmp_path / "cur"])

    assert usd(both) == pytest.approx(usd(statement(kind, exports=[tmp_path / "cur" / version])))
    assert any("They are counted once" in note for note in both.notes)


def test_damaged_export_is_read_or_rejected(tmp_path: Path) -> None:
    random, path = Random(0), tmp_path / "export"
    texts = [as_csv(aws_rows()[:4]).encode(), "\n".join(map(json.dumps, google_rows())).encode()]
    for _ in range(400):
        data = bytearray(random.choice([*texts, gzip.compress(texts[0])]))
        start = random.randrange(len(data))
        data[start : start + random.randrange(9)] = random.choice(
            [b"", b'"', b",", b"[]", b"\n", b"\xff", b"e999", b"\0"]
        )
        path.write_bytes(data)
        with suppress(InvalidInput):
            assert all(abs(c.usd) < 1e9 for c in read_export([path], [("coe_project", "tiny")], {}).charges)


def focus(capsys: pytest.CaptureFixture[str], folder: Path, *more: str) -> Rows:
    assert run(["report", str(folder), "--focus", *more]) == 0
    return list(csv.DictReader(io.StringIO(capsys.readouterr().out)))


def test_focus_has_the_invoices_dollars_and_savings_beside_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    own = project(tmp_path)
    rows = focus(capsys, tmp_path, "--cloud-export", str(aws_export(tmp_path / "cur", "zip")))
    invoiced = sum(row["lineItem/UnblendedCost"] for row in aws_rows() if "tiny" in row.values())
    assert sum(float(row["BilledCost"]) for row in rows if row["x_Source"] == "export") == pytest.approx(invoiced)
    assert {(row["x_Tier"], row["x_Model"]) for row in rows} == {
        ("1", "small"),
        ("1", "other"),
        ("2", "large"),
        ("", ""),
    }
    assert {(row["x_Project"], row["x_Team"]) for row in rows} == {("tiny", "search")}
    savings = [row for row in rows if row["x_SavedCost"]]
    assert {row["EffectiveCost"] for row in savings} == {"0.0"}
    assert sum(float(row["x_SavedCost"]) for row in savings) == pytest.approx(
        4 * 7.56 - own.report().cost("allocation").usd
    )


def test_daily_cost_is_split_among_the_tokens_that_sent_queries(tmp_path: Path) -> None:
    (tmp_path / "coe.yaml").write_text("models: {a: a.onnx}")
    written = Ledger(tmp_path / ".coe/ledger/run.jsonl", PLAN.fingerprint(), START_S)
    written.store_plan(PLAN)
    for hour, team in enumerate(["ads", "search", "search", ""]):
        at_s = START_S + 3600 * hour
        written.append(NodeSpan("cpu-node", 1, 0.36, at_s, at_s + 3600))
        written.append(Answer("", at_s, at_s + 1, 0, 1, 1.0, False))
        written.count_queries(team, int(bool(team)))
        written.flush()
    written.close()
    found = statement(kind_of(coe.open(tmp_path)))
    assert [usd(found, team=team) for team in ("ads", "search", "")] == pytest.approx([4.68, 2 * 4.68, 4.68])


def test_a_gateways_focus_adds_up_to_its_ledger_by_team_and_model(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    gateway_project(tmp_path)
    rows = focus(capsys, tmp_path)
    fees_usd = sum(line[9] for line in ledger(tmp_path / ".coe/gateway/ledger") if line[0] == "B")
    assert sum(float(row["BilledCost"]) for row in rows) == pytest.approx(fees_usd)
    cheap = {
        row["x_Team"].split()[-1]: float(row["BilledCost"])
        for row in rows
        if (row["x_Tier"], row["x_Model"]) == ("1", "b")
    }
    assert cheap["search"] == pytest.approx(2 * cheap["ads"])
    assert run(["report", str(tmp_path), "--json"]) == 0
    total = json.loads(capsys.readouterr().out)["months"][0]["total"]
    assert sum(float(row["x_SavedCost"] or 0) for row in rows) == pytest.approx(total["alone"][0] - total["usd"])


def test_each_providers_rows_add_up_to_its_invoice(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    gateway_project(tmp_path)
    hosts = {"a": "one.example", "b": "two.example", "dear": "two.example", "judge": "three.example"}
    models = ", ".join(f"{name}: {{openai: gpt-4o, at: 'https://{host}/v1'}}" for name, host in hosts.items())
    (tmp_path / "coe.yaml").write_text(f"models: {{{models}}}\nroutes: {{gpt-4o: {{ask: [a, b], else: dear}}}}\n")

    invoices: dict[str, float] = defaultdict(float)
    for line in ledger(tmp_path / ".coe/gateway/ledger"):
        if line[0] == "B":
            invoices[hosts[line[2]]] += line[9]

    rows = focus(capsys, tmp_path)
    stated: dict[str, float] = defaultdict(float)
    for row in rows:
        if not row["x_SavedCost"]:
            stated[row["InvoiceIssuerName"]] += float(row["BilledCost"])

    assert stated == pytest.approx(invoices)
    assert {row["x_Model"] for row in rows if "comparisons" in row["ChargeDescription"]} >= {"a", "b"}


def test_fees_of_a_model_that_was_removed_have_an_unknown_issuer(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    gateway_project(tmp_path)
    path = tmp_path / "coe.yaml"
    path.write_text(path.read_text().replace(", judge: {openai: gpt-4o}", ""))

    rows = focus(capsys, tmp_path)

    assert {row["InvoiceIssuerName"] for row in rows if row["x_Model"] == "judge"} == {"Unknown"}
    assert any("fees is unknown" in note for note in statement(kind_of(coe.open(tmp_path))).notes)


def test_a_teams_name_stays_text_in_a_spreadsheet() -> None:
    charge = Charge(start_s=0, end_s=1, kind="fees", description="", usd=-1e-7, team='=SUM(1,"2")\r')
    (row,) = csv.DictReader(io.StringIO(focus_csv("shop", {}, [charge])))
    assert (row["x_Team"], row["BilledCost"]) == ('\'=SUM(1,"2")', "-0.0000001")


def test_an_export_replaces_the_rent_of_a_gateways_servers_for_its_hours(tmp_path: Path) -> None:
    models = "{a: {openai: gpt-4o-mini}, dear: {openai: gpt-4o}}"
    (tmp_path / "coe.yaml").write_text(f"name: tiny\nmodels: {models}\nroutes: {{dear: {{ask: [a], else: dear}}}}\n")
    write(tmp_path / ".coe/gateway/ledger", [NodeSpan("llama", 1, 5.0, START_S, START_S + 4 * 3600)])
    found = statement(kind_of(coe.open(tmp_path)), exports=[aws_export(tmp_path / "cur", "zip")])
    assert usd(found, kind="machines") == pytest.approx(3 * 2.45 + 5.0)
