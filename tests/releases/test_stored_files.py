"""What releases have stored opens whole. Each release wrote its own files in `tests/stored`."""

from __future__ import annotations

import json
import shutil
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import yaml

import coe
from coe.cost.estimate import CoreTimes
from coe.deploy.services import bills
from coe.errors import InvalidInput
from coe.gateway.project import bills as gateway_bills
from coe.io.storage import files
from coe.io.storage.files import KINDS, LAZY_KINDS
from coe.ledger import LedgerReader, plans_in, read_ledger
from coe.ledger.report.summarise import summarise
from coe.types import Front, Looks, Member, Plan
from coe.types.records import Answer
from coe.types.tables import PredictionTable

STORED = Path(__file__).parents[1] / "stored"
MONEY = ("usd", "usd_per_hour", "usd_per_1k", "usd_per_1k_correct")


@pytest.fixture
def points(tmp_path: Path) -> coe.Project:
    """The project of classifiers that 0.2.0 has served."""
    return opened("points", tmp_path)


def opened(name: str, tmp_path: Path) -> coe.Project:
    """A copy of a project of 0.2.0."""
    folder = tmp_path / name
    shutil.copytree(STORED / "0.2.0" / name, folder)
    (folder / "dot-coe").rename(folder / ".coe")
    return coe.open(folder)


def ours() -> list[Path]:
    """The stored files that say their kind, and predictions. A report is output, which other tests compute again."""
    found = [p for p in STORED.rglob("*.npz") if p.name == "predictions.npz"]
    for path in (p for p in STORED.rglob("*") if p.suffix in (".yaml", ".json")):
        data = yaml.safe_load(path.read_text())
        if isinstance(data, dict) and data.get("kind") in (KINDS | LAZY_KINDS).keys() - {"report"}:
            found.append(path)
    return sorted(found)


@pytest.mark.parametrize("path", ours(), ids=lambda path: str(path.relative_to(STORED)))
def test_every_file_opens_and_is_written_as_it_was(path: Path, tmp_path: Path) -> None:
    found = coe.read(path)
    if isinstance(found, PredictionTable):
        assert len(found) > 1000
        return
    coe.write(tmp_path / path.name, found)
    assert coe.read(tmp_path / path.name) == found
    if path.is_relative_to(STORED / "0.2.0"):
        was, now = (yaml.safe_load(file.read_text()) for file in (path, tmp_path / path.name))
        assert now == was, "new keys with their default are not written"


def test_plans_are_known_by_the_fingerprints_that_ledgers_name() -> None:
    plans = sorted((STORED / "0.2.0" / "points" / "dot-coe" / "served").iterdir())
    assert [coe.read(path).fingerprint() for path in plans] == [path.stem for path in plans]
    assert any(coe.read(path).apis for path in plans), "one asks a hosted model"


@pytest.mark.slow
def test_the_bill_of_a_project_has_the_same_dollars(points: coe.Project) -> None:
    was = json.loads((points.folder / "report.json").read_text())
    for found in (bills.report(points), *bills.past_bills(points)):
        now = found.model_dump(mode="json")
        assert now["served"]["answered"] == was["served"]["answered"] == 100
        for before, after in zip(was["costs"], now["costs"], strict=True):
            assert {key: after[key] for key in MONEY} == {key: before[key] for key in MONEY}
    benched = bills.report(points, benched=True)
    assert benched.served.answered == 100


@pytest.mark.slow
def test_an_upgrade_that_confirms_the_timings_asks_no_labels_again(
    points: coe.Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, planned = coe.read(points.cache.path("looks.yaml")), coe.read(points.cache.path("plan.yaml"))
    assert isinstance(before, Looks)
    assert isinstance(planned, Plan)
    assert len(before.questions) == 1
    stored = {t.member: t for t in (files.read(path, CoreTimes) for path in points.cache.path("timings").iterdir())}

    def a_little_slower(member: Member, *_: object, **__: object) -> CoreTimes:
        seconds = {size: 1.1 * s for size, s in stored[member.name].seconds.items()}
        return stored[member.name].model_copy(update={"seconds": seconds})

    monkeypatch.setattr("coe.project.stages.cpu_timer.core_times", a_little_slower)
    now = points.plan()
    assert coe.read(points.cache.path("looks.yaml")) == before
    assert now.cascade.members == planned.cascade.members


def test_the_evidence_and_the_bill_of_routes_are_kept(tmp_path: Path) -> None:
    routes = opened("routes", tmp_path)
    was, now = (
        json.loads((routes.folder / "report.json").read_text()),
        gateway_bills.report(routes).model_dump(mode="json"),
    )
    total = now["months"][0]["total"]
    assert total | was["months"][0]["total"] == total, "keys may be added, and none changes"
    assert now["tasks"]["gpt-4o"][0]["requests"] == was["tasks"]["gpt-4o"][0]["requests"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("path", sorted(STORED.rglob("serve.yaml")), ids=lambda path: str(path.relative_to(STORED)))
def test_applications_of_every_release_are_built(path: Path) -> None:
    # The changelog's upgrade step for the files of 0.1.0.
    text = path.read_text().replace("deployments.app:build", "coe.serving.app:build")
    (application,) = yaml.safe_load(text)["applications"]
    module, _, name = application["import_path"].partition(":")
    build = getattr(import_module(module), name)
    (arguments,) = (kind for key, kind in build.__annotations__.items() if key != "return")
    live = application["deployments"][0].get("user_config", {}) if "deployments" in application else {}
    assert build(arguments.model_validate(application["args"] | live if "gateway" in module else application["args"]))


# --- 0.1.0 ------------------------------------------------------------------------------------------------------------


def test_the_bill_of_0_1_0_has_the_same_dollars() -> None:
    folder = STORED / "0.1.0"
    plan, was = coe.read(folder / "plan.yaml"), json.loads((folder / "report.json").read_text())
    records, table = read_ledger(folder / "ledger").records, coe.read(folder / "predictions.npz")
    now: dict[str, Any] = summarise(plan, records, bench=coe.read(folder / "bench.json"), table=table).model_dump()
    for before, after in zip(was["costs"], now["costs"], strict=True):
        assert {key: after[key] for key in MONEY} == {key: before[key] for key in MONEY}


def test_a_front_of_0_1_0_can_be_read_and_certifies_nothing() -> None:
    front, table = coe.read(STORED / "0.1.0" / "front.json"), coe.read(STORED / "0.1.0" / "predictions.npz")
    assert isinstance(front, Front)
    assert front.chosen.cost_per_1k < front.alone.cost_per_1k
    assert front.points[0].losses is None, "unknown, and not none"
    with pytest.raises(InvalidInput, match="does not record which items its search used.*search again: coe.search"):
        coe.certify(front, table)
    again = coe.search(table, front.unit_cost, front.reference, front.epsilon)
    assert coe.certify(again, table).certificate is not None


def test_gears_are_refused_with_what_took_their_place() -> None:
    with pytest.raises(InvalidInput, match=r"gears were removed.*scaling: \{policy: reach\}.*promise: \{load"):
        coe.read(STORED / "0.1.0" / "gears.yaml")


def test_a_ledger_of_0_1_0_is_matched_with_the_plan_beside_it(tmp_path: Path) -> None:
    folder = STORED / "0.1.0"
    plan = coe.read(folder / "plan.yaml")
    (written,) = (folder / "ledger").iterdir()
    named = json.loads(written.read_text().partition("\n")[0])["plan"]
    assert named != plan.fingerprint()

    assert LedgerReader(folder / "ledger").plan_fingerprint == plan.fingerprint()
    assert plans_in(folder / "ledger") == {plan.fingerprint()}

    # Neither another plan nor a damaged one is taken for it.
    shutil.copytree(folder / "ledger", tmp_path / "ledger")
    shutil.copy(STORED / "0.2.0/points/dot-coe/plan.yaml", tmp_path)
    (tmp_path / "damaged.yaml").write_text("kind: plan\ncascade: [")
    assert LedgerReader(tmp_path / "ledger").plan_fingerprint == named


def test_a_project_bills_a_ledger_of_0_1_0_together_with_its_own(points: coe.Project) -> None:
    folder = STORED / "0.1.0"
    shutil.copytree(folder / "ledger", points.cache.path("ledger"), dirs_exist_ok=True)
    shutil.copy(folder / "plan.yaml", points.cache.path("ledger"))
    plan = coe.read(folder / "plan.yaml")
    alone = summarise(plan, read_ledger(folder / "ledger").records)

    by_plan = {bill.plan_fingerprint: bill for bill in bills.past_bills(points)}

    assert len(by_plan) == 2
    billed = by_plan[plan.fingerprint()]
    assert billed.served.answered == alone.served.answered > 0
    assert [cost.usd for cost in billed.costs] == pytest.approx([cost.usd for cost in alone.costs])


def test_a_ledger_of_0_11_0_names_its_plan_and_agrees_with_its_sums() -> None:
    folder = STORED / "0.11.0" / "ledger"
    plan = coe.read(next(folder.glob("*.plan.json")))
    ledger = LedgerReader(folder)

    answers = [record for record in read_ledger(folder).records if isinstance(record, Answer)]

    assert ledger.plan_fingerprint == plan.fingerprint()
    assert sum(hour.requests for hour in ledger.sums().hours) == len(answers) > 0
