"""The guarantee in production: audits under overload, limited classes, late labels, and recovery from drift."""

from __future__ import annotations

import csv
import io
import re
import shlex
from pathlib import Path

import numpy as np
import orjson
import pytest

import coe
from coe.deploy.retraining.data_key import with_data
from coe.deploy.retraining.label_file import read_labels
from coe.deploy.retraining.sample_table import write_sample
from coe.deploy.up.check_samples import _covering_rows
from coe.errors import CannotCertify, InvalidInput
from coe.io.data import images
from coe.io.data.dataset import read_data
from coe.io.data.item_column import ModelInputs
from coe.ledger import LedgerReader
from coe.ledger.input_sample import InputFormat, Reservoir, SampledInput
from coe.ledger.report.sums.audits import audited_by_hour
from coe.types import Scaling
from tests.gateway.gateway_case import wait_until
from tests.journeys.commands import attempt, run
from tests.support.classifiers.virtual_service import VirtualService, write_project

pytestmark = pytest.mark.slow

DIFFERS = "differs: at most 2% from large"
ACCURACY = "accuracy: within 2% of large"
ROOMY = 20
"""A speedup at which capacity plays no part."""
AUDITS = "audits: {share: 0.2, usd_per_hour: 10}"
SAMPLED = f"service: {{{AUDITS}, ledger: {{input_rows: 1500}}}}\n"


def scores(count: int, noise: float = 0.2, spread: float = 1.4, seed: int = 0) -> np.ndarray:
    """Return both models' scores. More noise makes them differ, and a lower spread escalates more queries."""
    rng = np.random.default_rng([seed, count])
    small = spread * rng.normal(size=count)
    return np.stack([small, small + noise * rng.normal(size=count)], axis=1)


def share_differing(served: list) -> float:
    return float(np.mean([entry.differs for entry in served]))


def test_saturated_reference_does_not_hide_drift(tmp_path: Path) -> None:
    project = write_project(tmp_path, scores(4000), DIFFERS, f"service: {{{AUDITS}}}\n")
    service = VirtualService(project, speedup=3)
    service.send(scores(3000))
    hard = service.send(scores(9000, noise=0.5, spread=0.12))
    audits = service.router.totals.view().audits
    service.stop()

    in_window = [entry for entry in service.served if entry.answer.done_s >= audits.window_start_s]
    assert len(hard) < 8000, "the reference is saturated"
    assert audits.skipped > 0
    assert audits.verdict == "drift"
    assert audits.low < share_differing(in_window) < audits.high

    hours = LedgerReader(tmp_path / ".coe/ledger").sums().hours
    from_sums = audited_by_hour(project.plan().cascade, hours, 0.0)
    assert from_sums.rate == pytest.approx(share_differing(service.served), rel=0.3)


def test_tighten_counts_degraded_answers_in_the_bound_and_as_demand(tmp_path: Path) -> None:
    settings = "service: {degraded: answer, audits: {share: 0.1, usd_per_hour: 1, tighten: true}}\n"
    project = write_project(tmp_path, scores(4000), DIFFERS, settings)
    assert "Beyond that, answers are degraded" in project.check().monitoring

    service = VirtualService(project, scaling=Scaling(), speedup=2)

    # The overloaded last tier delays the audits, so the time until many answers are degraded varies widely.
    for seed in range(10):
        served = service.send(scores(2000, noise=1.5, seed=seed))
        audits = service.router.totals.view().audits
        work_s = service.router.demand.take_work(service.now_s())
        if audits.degraded > 0.1:
            break
    service.stop()

    large = next(placement for placement in project.plan().placements if placement.member == "large")
    wanted_large = sum(entry.answer.tier == 1 or entry.answer.degraded for entry in served)
    assert audits.degraded > 0.1
    assert audits.high > share_differing(served) > 0.02
    assert max(work_s.values()) == pytest.approx(large.full_s / large.batch_size / 2 * wanted_large, rel=0.1)


@pytest.mark.parametrize("is_novel", [False, True])
def test_limited_class_has_its_own_alert(tmp_path: Path, is_novel: bool) -> None:
    def payments(count: int, *, is_novel: bool) -> np.ndarray:
        rows = scores(count, spread=0.3) - 2
        rows[::80] += [0, 5] if is_novel else [5, 5]
        return rows

    guarantee = f"{DIFFERS}, each_class: {{fraud: within 10 points}}"
    project = write_project(tmp_path, payments(12_000, is_novel=False), guarantee, f"service: {{{AUDITS}}}\n")
    service = VirtualService(project, speedup=ROOMY)
    service.send(payments(4000, is_novel=is_novel))
    view = service.router.totals.view()
    service.stop()

    assert view.audits.verdict == ("drift" if is_novel else "open")
    assert ("'fraud'" in str(view.alarms)) is is_novel
    assert (coe.open(tmp_path).report().audits.classes[0].drift_since_s is not None) is is_novel


def test_self_check_covers_a_rare_answer(tmp_path: Path) -> None:
    rows = scores(2000, spread=0.3) - 3
    rows[:3] += 6
    table = write_project(tmp_path, rows, DIFFERS, "").predictions()

    chosen = _covering_rows(table, "small", np.arange(len(table))[::-1])
    assert len(set(chosen)) == 32
    assert (table.answers[chosen, 0] == 0).sum() == 3


def test_commands_of_the_alert_lead_to_a_certificate_that_holds(tmp_path: Path) -> None:
    service = VirtualService(write_project(tmp_path, scores(4000), DIFFERS, SAMPLED), speedup=ROOMY)
    service.send(scores(5000, noise=0.6))
    (alert,) = [alert for alert in service.router.totals.view().alerts if alert.kind == "drift"]
    service.stop()

    check = attempt(tmp_path, "check")
    assert check.exit_code == attempt(tmp_path, "plan", "--write", "cluster").exit_code == 5
    assert "Live audits refute the certificate" in check.text
    assert "Certified" not in check.text
    assert not (tmp_path / "cluster").exists()
    with pytest.raises(CannotCertify, match="Live audits refute"):
        coe.score(tmp_path / "rows.csv", tmp_path / "scored.csv", project=tmp_path, certified=True)
    with pytest.raises(CannotCertify, match="Live audits refute"):
        coe.open(tmp_path).bind(local=True)
    assert {p["name"]: p["kept"] for p in run(tmp_path, "report", "--json").json()["promises"]}["differs"] is False

    command = shlex.split(alert.text.partition("Next: ")[2].partition(", then")[0])
    recertified = run(tmp_path, *command[1:]).text
    assert "Certified" in recertified
    assert "drift alert" not in recertified
    assert (tmp_path / ".coeignore").read_text() == "/rows.csv\n"

    service = VirtualService(coe.open(tmp_path), age_s=600.0, speedup=ROOMY)
    served = service.send(scores(4000, noise=0.6, seed=1))
    assert not [alert for alert in service.router.totals.view().alerts if alert.kind == "drift"]
    service.stop()
    assert share_differing(served) < 0.02


def test_a_refutation_holds_if_a_few_new_rows_are_only_added(tmp_path: Path) -> None:
    service = VirtualService(write_project(tmp_path, scores(4000), DIFFERS, SAMPLED), speedup=ROOMY)
    service.send(scores(2000, noise=0.8))
    service.stop()

    project = write_project(tmp_path, np.concatenate([scores(4000), scores(500, noise=0.8)]), DIFFERS, SAMPLED)
    assert "Live audits refute the certificate" in project.check().refutation


def test_late_labels_bound_the_accuracy_and_recertify(tmp_path: Path) -> None:
    project = write_project(tmp_path, scores(4000), ACCURACY, SAMPLED)
    assert "Not monitored: accuracy" in project.check().monitoring

    traffic = scores(5000, noise=0.8)
    truth = {f"q{number}": "fraud" if large > 0 else "none" for number, large in enumerate(traffic[:, 1])}
    service = VirtualService(project, speedup=ROOMY)
    loss = share_differing(service.send(traffic))
    service.stop()

    def report_with(ids: list[str]) -> dict:
        (tmp_path / "labels.csv").write_text("id,label\n" + "".join(f"{name},{truth[name]}\n" for name in ids))
        return run(tmp_path, "report", "--labels", "labels.csv", "--json").json()

    # Selective labels: only correct answers have one.
    report = report_with([entry.answer.query_id for entry in service.served if not entry.differs])
    assert report["live_accuracy"]["low"] < 1 - loss < report["live_accuracy"]["high"]
    assert report["promises"][1]["kept"] is None

    report = report_with(
        [row["id"] for row in csv.DictReader(io.StringIO(run(tmp_path, "report", "--differing").stdout))]
    )
    low, high = report["live_accuracy"]["loss"]
    assert 0.02 < low < loss < high
    assert (report["promises"][1]["name"], report["promises"][1]["kept"]) == ("accuracy", False)

    exported = tmp_path / run(tmp_path, "sample").stdout.strip()
    sampled = [orjson.loads(line)["item"] for line in exported.read_text().splitlines()]
    assert "no random sample" in attempt(tmp_path, "sample", "--recertify", "--labels", "labels.csv").error

    accuracy = report_with(sampled)["live_accuracy"]
    assert 1 - loss - 0.04 < accuracy["low"] < accuracy["high"] < 1 - loss + 0.04
    assert "Certified" in run(tmp_path, "sample", "--recertify", "--labels", "labels.csv").text


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("id,truth\nq1,fraud\n", "needs a column 'label'"),
        ("id,label\nq1,frad\n", "did you mean 'fraud'"),
        ("id,label\nq1,fraud\nq1,None\n", "a second label"),
    ],
)
def test_ambiguous_labels_are_rejected(tmp_path: Path, text: str, cause: str) -> None:
    (tmp_path / "labels.csv").write_text(text)
    with pytest.raises(InvalidInput, match=cause):
        read_labels(tmp_path / "labels.csv", ("fraud", "None"))


def test_labels_keep_their_ids_as_text(tmp_path: Path) -> None:
    (tmp_path / "labels.csv").write_text("ID;Label\n007;Fraud\n7;None\n8;\n", encoding="utf-16")
    assert read_labels(tmp_path / "labels.csv", ("fraud", "None")) == {"007": 0, "7": 1}


@pytest.mark.parametrize("dtype", ["text", "record", "picture"])
def test_exported_sample_is_read_as_the_same_inputs(tmp_path: Path, dtype: str) -> None:
    content_of = {
        "text": lambda n: f'=ticket "{n}",\nplease help'.encode(),
        "record": lambda n: orjson.dumps({"amount": n + 0.5, "country": "DE"}),
        "picture": lambda n: images.made_up(n % 8),
    }[dtype]
    rows = [SampledInput(-0.5, 0.0, f"q{n % 19}", content_of(n)) for n in range(20)]
    sample = Reservoir(InputFormat(dtype, (1,), False), 20, 0.0, 1.0, 0.0, rows)

    path, keys = write_sample(tmp_path / "export", sample, ["a", "b"] * 10)
    inputs = ModelInputs(text=(keys["text"],) if "text" in keys else (), image=keys.get("image", ""))
    data = read_data(path, label=keys["label"], sample="traffic", inputs=inputs, as_files=dtype == "picture")

    assert [cell.encode() if dtype == "text" else cell for cell in data.x[:, 0]] == [row.content for row in rows]
    assert data.items[[0, 19]].tolist() == ["q0", "q0#2"]


def test_replacing_the_data_keeps_the_other_lines() -> None:
    text = "# shop\ndata:\n  file: rows.csv\n  classes: [a, b]\n\n# nodes\nmachines: [here]\n"
    assert with_data(text, {"file": "new.npz"}) == "# shop\ndata: {file: new.npz}\n\n# nodes\nmachines: [here]\n"


def test_inputs_expire_after_sampling_is_turned_off(tmp_path: Path) -> None:
    def samples() -> list[Path]:
        return list(tmp_path.glob(".coe/ledger/.inputs-*"))

    service = VirtualService(write_project(tmp_path, scores(4000), DIFFERS, SAMPLED), age_s=3 * 86_400, speedup=ROOMY)
    service.send(scores(100))
    service.stop()
    expired, *_ = samples()

    service = VirtualService(write_project(tmp_path, scores(4000), DIFFERS, ""), speedup=ROOMY)
    assert not samples(), "opening the project deletes them"
    expired.touch()  # as on a node where no command runs

    service.send(scores(500))
    service.stop()

    wait_until(lambda: not samples())


def test_positives_alone_give_recall_and_precision_across_plans(tmp_path: Path) -> None:
    traffic = scores(600)
    service = VirtualService(write_project(tmp_path, scores(4000), ACCURACY, ""), speedup=ROOMY)
    flagged = {entry.answer.query_id for entry in service.send(traffic) if entry.answer.answer == 0}
    service.stop()

    later = VirtualService(write_project(tmp_path, scores(4000), DIFFERS, ""), age_s=600.0, speedup=ROOMY)
    later._sent = len(traffic)
    flagged |= {entry.answer.query_id for entry in later.send(traffic[:100]) if entry.answer.answer == 0}
    later.stop()

    chargebacks = {f"q{number}" for number in range(0, 600, 20)}
    (tmp_path / "labels.csv").write_text("id,label\n" + "".join(f"{name},fraud\n" for name in chargebacks))
    (fraud,) = run(tmp_path, "report", "--labels", "labels.csv", "--json").json()["live_accuracy"]["classes"]

    found = len(flagged & chargebacks)
    assert (fraud["name"], fraud["recall"], fraud["precision"]) == ("fraud", found / 30, [found / len(flagged), 1])
    assert f"'fraud': recall {found / 30:.1%} ({found} of 30;" in run(tmp_path, "report", "--labels", "labels.csv").text


RARE_FRAUD = f"{DIFFERS}, each_class: {{fraud: within 10 points}}"


def recertify_on_payments(folder: Path, count: int, age_s: float, gate: str = "confidence"):
    """Serve payments of which 4% are fraud. The classes overlap, so a cascade misses some of it."""
    settings = f"service: {{ledger: {{input_rows: {count}}}}}\n"
    service = VirtualService(write_project(folder, scores(8000) - 2.5, RARE_FRAUD, settings), age_s, speedup=ROOMY)
    service.send(scores(count) - 2.5)
    service.stop()

    file = folder / "coe.yaml"
    file.write_text(file.read_text().replace("answer_if: confidence", f"answer_if: {gate}"))
    return attempt(folder, "sample", "--recertify")


def test_a_small_sample_keeps_the_data_and_the_advised_size_replaces_it(tmp_path: Path) -> None:
    small = recertify_on_payments(tmp_path, 800, 3600)
    advice = re.search(r"recall of 'fraud' within 10 points: it needs about ([\d,]+) rows", small.text)
    assert small.exit_code == 0
    assert coe.open(tmp_path).file.data.file == "rows.csv"
    assert len(coe.read(tmp_path / ".coe/looks.yaml").questions) == 1

    advised = recertify_on_payments(tmp_path, int(advice[1].replace(",", "")), 600)
    assert advised.exit_code == 0
    assert "Also certified" in advised.text
    assert coe.open(tmp_path).file.data.file != "rows.csv"


@pytest.mark.parametrize(
    ("gate", "exit_code"), [("confidence", 0), ("confidence >= 0.51", 5)], ids=["too few rows", "too many losses"]
)
def test_an_explicit_cascade_fails_on_a_sample_only_if_more_rows_would_not_help(
    tmp_path: Path, gate: str, exit_code: int
) -> None:
    result = recertify_on_payments(tmp_path, 3900, 600, gate)

    assert result.exit_code == exit_code
    assert ("service.ledger.input_rows" in result.stderr) == (exit_code == 0)
    assert coe.open(tmp_path).file.data.file == "rows.csv"


def test_a_drift_alert_lets_a_small_sample_replace_the_data(tmp_path: Path) -> None:
    write_project(tmp_path, scores(4000), DIFFERS, SAMPLED.replace("1500", "200"))
    settings = tmp_path / "coe.yaml"
    settings.write_text(re.sub("cascade: .*", "", settings.read_text()))

    service = VirtualService(coe.open(tmp_path), speedup=ROOMY)
    service.send(scores(5000, noise=0.8))
    service.stop()

    run(tmp_path, "sample", "--recertify")
    assert coe.open(tmp_path).plan().cascade.members == ("large",)


def test_an_exported_sample_keeps_the_time_order(tmp_path: Path) -> None:
    rows = [SampledInput(-0.5, 1.8e9 + n, f"q{n}", f"ticket {n}".encode()) for n in range(20)]
    sample = Reservoir(InputFormat("text", (1,), False), 20, 0.0, 1.0, 0.0, rows)

    path, keys = write_sample(tmp_path / "export", sample, ["a", "b"] * 10, time="sent")
    assert list(read_data(path, time=keys["time"]).blocks) == [-1] * 10 + list(range(10))


def test_labels_of_the_differing_queries_judge_a_shadow(tmp_path: Path) -> None:
    project = write_project(tmp_path, scores(4000), ACCURACY, "monitoring: shadow\n")
    traffic = scores(2000, noise=0.8)
    service = VirtualService(project, speedup=ROOMY)
    service.send(traffic)
    service.stop()

    # The large model is always right.
    rows = list(csv.DictReader(io.StringIO(run(tmp_path, "report", "--differing").stdout)))
    labels = "".join(f"{row['id']},{row['last_tier_answer']}\n" for row in rows)
    (tmp_path / "labels.csv").write_text("id,label\n" + labels)

    assert run(tmp_path, "report", "--labels", "labels.csv").stdout.startswith("The limit is shown to FAIL")
    report = run(tmp_path, "report", "--labels", "labels.csv", "--json").json()
    low, high = report["live_accuracy"]["shadow"]["bounds"]["excess"]
    assert 0.02 < low < len(rows) / len(traffic) < high
    assert (report["promises"][1]["name"], report["promises"][1]["kept"]) == ("accuracy", False)
