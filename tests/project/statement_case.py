"""Projects with ledgers, and a cloud's billing export for them."""

from __future__ import annotations

import csv
import gzip
import io
import json
import re
import zipfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyarrow import parquet

import coe
from tests.gateway.gateway_case import served
from tests.support.ledger_case import PLAN, START_S, traffic, write

Rows = list[dict[str, Any]]
MACHINES = {"aws": ("g4dn.xlarge", "p4d.24xlarge", "c7i.large"), "gcp": ("g2-standard-4", "a2-highgpu-1g", "e2-medium")}


def project(folder: Path, cloud: str = "aws", billing: str = "tags: {team: search}") -> coe.Project:
    (folder / "coe.yaml").write_text(f"name: tiny\nmodels: {{a: a.onnx}}\nservice: {{billing: {{{billing}}}}}\n")
    offers = tuple(
        offer.model_copy(update={"provider": cloud, "instance_type": machine, "region": "us-east-1"})
        for offer, machine in zip(PLAN.offers, MACHINES[cloud], strict=True)
    )
    plan = PLAN.model_copy(update={"offers": offers, "workload": PLAN.workload.model_copy(update={"rate_per_s": 0.01})})
    write(folder / ".coe/ledger", traffic(4), cluster="kubernetes/one", plan=plan)
    return coe.open(folder)


def at(hour: int, form: str = "%Y-%m-%dT%H:%M:%SZ") -> str:
    return datetime.fromtimestamp(START_S + 3600 * hour, UTC).strftime(form)


def as_csv(rows: Rows, **dialect: Any) -> str:
    writer = csv.DictWriter(text := io.StringIO(), list(rows[0]), **dialect)
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def aws_rows() -> Rows:
    """The first three hours in AWS's legacy report."""
    lines = [
        ("Usage", "SpotUsage:g4dn.xlarge", 0.25, 0.72, None, None, "tiny"),
        ("SavingsPlanCoveredUsage", "BoxUsage:p4d.24xlarge", 3.6, 3.6, 2.0, None, "tiny"),
        ("SavingsPlanNegation", "BoxUsage:p4d.24xlarge", -3.6, 0.0, None, None, "tiny"),
        ("DiscountedUsage", "BoxUsage:c7i.large", 0.0, 0.36, None, 0.2, "tiny"),
        ("Usage", "EBS:VolumeUsage.gp3", 0.05, 0.05, None, None, "tiny"),
        ("Usage", "USE1-PublicIPv4:InUseAddress", 0.015, 0.015, None, None, "tiny"),
        ("Usage", "LoadBalancerUsage", 0.0225, 0.0225, None, None, "tiny"),
        ("Usage", "DataTransfer-Regional-Bytes", 0.3, 0.3, None, None, "tiny"),
        ("Usage", "USE1-AmazonEKS-Hours:perCluster", 0.1, 0.1, None, None, None),
        ("Usage", "BoxUsage:p4d.24xlarge", 99.0, 99.0, None, None, "another"),
    ]
    names = (
        "lineItem/LineItemType lineItem/UsageType lineItem/UnblendedCost pricing/publicOnDemandCost "
        "savingsPlan/SavingsPlanEffectiveCost reservation/EffectiveCost resourceTags/user:coe_project "
        "lineItem/UsageStartDate lineItem/UsageEndDate lineItem/CurrencyCode"
    )
    return [dict(zip(names.split(), (*line, at(h), at(h + 1), "USD"), strict=True)) for h in range(3) for line in lines]


def aws_export(folder: Path, form: str) -> Path:
    rows, path = aws_rows(), folder / f"report-00001.{form}"
    folder.mkdir(parents=True)
    (folder / "report-Manifest.json").write_text('{\n"assemblyId": "1"}')
    if form.startswith("v2"):
        tags = [{"user_coe_project": row.pop("resourceTags/user:coe_project") or ""} for row in rows]
        rows = [{re.sub(r"/?([A-Z])|/", r"_\1", name).lower(): value for name, value in row.items()} for row in rows]
        table = pa.Table.from_pylist(rows).append_column(
            "resource_tags", pa.array(tags, pa.map_(pa.string(), pa.string()))
        )
        rows = [{**row, "resource_tags": json.dumps(own)} for row, own in zip(rows, tags, strict=True)]
    if form == "v2.parquet":
        times = table["line_item_usage_start_date"].cast(pa.timestamp("ms", "UTC"))
        table = table.drop_columns("line_item_usage_start_date").append_column("line_item_usage_start_date", times)
        parquet.write_table(table, path, use_deprecated_int96_timestamps=True)
    elif form == "zip":
        with zipfile.ZipFile(path, "w") as packed:
            packed.writestr("report.csv", as_csv(rows))
    elif form == "saved.csv":
        path.write_bytes(f"Costs\r\n\r\n{as_csv(rows, delimiter=';')};;\r\n".encode("utf-16"))
    else:
        path.write_bytes(gzip.compress(as_csv(rows).encode()))
    return folder


def gateway_project(folder: Path) -> None:
    models = ", ".join(f"{name}: {{openai: gpt-4o}}" for name in ("a", "b", "dear", "judge"))
    (folder / "coe.yaml").write_text(f"models: {{{models}}}\nroutes: {{gpt-4o: {{ask: [a, b], else: dear}}}}\n")
    with served(folder / ".coe/gateway") as case:
        for team in ("search", "ads"):  # each team has a proof of its own
            case.ask(extra_headers={"x-coe-team": team})
        case.save()
        for team in ("search", "search", "ads"):
            case.ask(extra_headers={"x-coe-team": team})
        case.ask(model="judge")
        case.ask(model="a")
        case.settle()
