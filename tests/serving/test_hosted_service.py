"""A service whose last tier is a hosted model, replayed behind OpenAI's protocol: its answers, and its fees to the cent."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import yaml

from coe.cascade.evaluate import route
from coe.cost.tokens import calls_usd
from coe.deploy.build import serve_config
from coe.deploy.up.load_test import drive
from coe.io.data.dataset import DataSet
from coe.io.storage.files import to_yaml, write_predictions
from coe.ledger import read_ledger
from coe.ledger.report.summarise import summarise
from coe.types import Access, ApiPrice, Fleet, Member, Plan, Pool, Profiles
from coe.types.records import Answer, BatchRun
from coe.types.tables import PredictionTable
from tests.gateway.provider_case import running
from tests.serving.conftest import Deployed, ServePorts
from tests.support import factories
from tests.support.plan_case import place
from tests.support.replay_endpoint import ReplayEndpoint

pytestmark = pytest.mark.serving

PRICE = ApiPrice(
    model="large",
    provider="tests",
    usd_per_million_prompt_tokens=3.0,
    usd_per_million_completion_tokens=12.0,
    source="tests",
    date=factories.DAY,
)


def recorded() -> PredictionTable:
    """The usual table with letters for classes and tokens of the large model."""
    table = factories.table(n=240)
    tokens = np.zeros((len(table), len(table.members), 2), dtype=np.int32)
    tokens[:, table.members.index("large")] = np.random.default_rng(0).integers(10, 900, (len(table), 2))
    return replace(table, classes=tuple("ABCDE"), tokens=tokens)


def hosted_plan(table: PredictionTable, folder: Path, fleet: Fleet, url: str) -> Plan:
    """Three members that replay the table on the fleet, and `large` behind the endpoint."""
    (folder / "items.json").write_text(json.dumps([f"[item {item}]" for item in table.items]))
    write_predictions(folder / "predictions.npz", table)
    local = tuple(
        Member(name=m, runner="table", options={"predictions": str(folder / "predictions.npz")})
        for m in table.members
        if m != "large"
    )
    options = {"base_url": url, "model": "large", "items_file": "items.json", "extract": "letter"}
    pool = Pool(
        classes=table.classes,
        input_shape=(1,),
        members=(*local, Member(name="large", runner="openai", options=options)),
    )
    accelerators = {n.offer.accelerator: 1.0 for n in fleet.nodes if n.offer.accelerators_per_node}
    cheap = factories.profiles({"small": 0.0004, "middle": 0.0005, "other": 0.0004}, speeds=accelerators).profiles
    profiles = (*(p.model_copy(update={"memory_gib": 0.01}) for p in cheap), factories.profile("large", "API", 0.01))
    return place(
        pool,
        [factories.cascade(rule="vote", quorum=3)],
        table,
        Profiles(profiles=profiles),
        fleet.prices.model_copy(update={"apis": (PRICE,)}),
        factories.workload(rate_per_s=80.0, latency_s=1.0),
        inputs={},
        uncertified=True,
        python_path=str(folder),
    )


def test_a_hosted_tier_answers_as_recorded_and_is_billed_by_its_tokens(
    deployed: Deployed, ports: ServePorts, test_fleet: Fleet, tmp_path: Path
) -> None:
    table, ledger = recorded(), tmp_path / "ledger"
    with running(ReplayEndpoint(table)) as url:
        found = hosted_plan(table, tmp_path, test_fleet, f"{url}/v1")
        assert [p.member for p in found.placements if p.api] == ["large"]
        access = Access(anyone=True)
        config = serve_config(found, ledger_dir=str(ledger), access=access, port=ports.http, grpc_port=ports.grpc)
        with deployed(yaml.safe_load(to_yaml(config))):
            rows = np.arange(len(table), dtype=np.float32)[:, None]
            data = DataSet(rows, table.labels, table.items, table.splits)
            bench = drive(f"http://127.0.0.1:{ports.http}", data, rate_per_s=40.0, seed=1)
            deadline_s = time.monotonic() + 10
            while sum(isinstance(r, Answer) for r in read_ledger(ledger).records) < len(table):
                assert time.monotonic() < deadline_s
                time.sleep(0.1)
    routing = route(found.cascade, table)
    expected = list(zip(routing.answer.tolist(), routing.tier.tolist(), strict=True))
    assert [(a.answer, a.tier) for a in bench.answers] == expected
    records = read_ledger(ledger).records
    calls = [r for r in records if isinstance(r, BatchRun) and r.member == "large"]
    asked = routing.tier == 1
    assert sum(r.items for r in calls) == asked.sum() > 0
    assert table.tokens is not None
    tokens = table.tokens[asked, table.members.index("large")]
    fees = calls_usd(PRICE, tokens).sum()
    assert sum(r.fee_usd for r in calls) == pytest.approx(fees)
    assert {r.busy_s for r in calls} == {0.0}
    report = summarise(found, records, bench=bench, table=table)
    assert not [missed for missed in report.missed if not missed.startswith("latency")]  # the machine may be busy
    assert [line.usd for line in report.usage_lines if "fees of large" in line.name] == [pytest.approx(fees)]
