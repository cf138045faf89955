"""The verdict of labels belongs to the certified cascade, and a failure keeps it from going live."""

from __future__ import annotations

import csv
import io
import re
import shutil
from collections import Counter
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.ledger.part_reading import PartReader
from coe.project.verdicts import failed_verdict
from tests.journeys.commands import attempt, run
from tests.project.test_live_guarantee import ACCURACY, ROOMY, scores
from tests.support.classifiers.virtual_service import VirtualService, write_project
from tests.support.failed_shadow import store_failure

pytestmark = pytest.mark.slow

LABELS = ("report", "--labels", "labels.csv")
DRIFTED = 0.8
"""The noise at which the cascade loses far more than its limit."""


@pytest.fixture(scope="module")
def checked(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("checked")
    write_project(folder, scores(4000), ACCURACY, "monitoring: shadow\n").plan()
    return folder


@pytest.fixture
def shop(checked: Path, tmp_path: Path) -> Path:
    return shutil.copytree(checked, tmp_path / "shop")


def edit(folder: Path, old: str, new: str) -> None:
    file = folder / "coe.yaml"
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def serve(folder: Path, traffic: np.ndarray, step: int = 0) -> None:
    """Serve queries with a new router. Each step has later times, and other IDs."""
    service = VirtualService(coe.open(folder), age_s=3600 - 600 * step, speedup=ROOMY)
    service._sent = step * 10**6
    service.send(traffic)
    service.stop()


def label_differing(folder: Path, column: str = "last_tier_answer") -> int:
    """Label the rows of `--differing` with one of their answers, and return their number."""
    rows = list(csv.DictReader(io.StringIO(run(folder, "report", "--differing").stdout, newline="")))
    with (folder / "labels.csv").open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([("id", "label"), *((row["id"], row[column]) for row in rows)])
    return len(rows)


def accuracy_of(folder: Path) -> dict:
    return run(folder, *LABELS, "--json").json()["live_accuracy"]


def test_late_labels_of_an_earlier_share_fail_the_cascade_until_they_are_corrected(shop: Path) -> None:
    serve(shop, scores(1500, noise=DRIFTED))
    labeled = label_differing(shop)
    edit(shop, "monitoring: shadow", "monitoring: {shadow: 90%}")
    serve(shop, scores(100, noise=DRIFTED), step=1)

    accuracy = accuracy_of(shop)
    assert (accuracy["shadow"]["holds"], accuracy["shadow"]["labeled_differing"]) == (False, labeled)
    assert accuracy["unmatched_labels"] == 0

    refused = attempt(shop, "check")
    assert refused.exit_code != 0
    assert "this cascade FAILS its limit" in refused.text

    # Fewer labels decide nothing, and the failure stands.
    (shop / "labels.csv").write_text("".join((shop / "labels.csv").read_text().splitlines(keepends=True)[:3]))
    report = run(shop, *LABELS)
    assert report.stdout.startswith("The limit was shown to FAIL")
    assert "MISSED accuracy" in report.text

    label_differing(shop, "answer")
    assert run(shop, *LABELS).stdout.startswith("The limit is shown to hold")
    run(shop, "check")


def test_a_failure_stops_other_cascades_on_its_rows_but_not_on_new_ones(shop: Path) -> None:
    store_failure(coe.open(shop))

    def refusal() -> str:
        project = coe.open(shop)
        return failed_verdict(project, project.plan())

    edit(shop, "answer_if: confidence", "answer_if: confidence >= 0.7")
    assert "another cascade that was certified on the same rows FAILS" in refusal()

    write_project(shop, scores(4000, seed=1), ACCURACY, "monitoring: shadow\n")
    assert refusal() == ""


def test_a_damaged_verdict_is_not_taken_for_none(shop: Path) -> None:
    store_failure(coe.open(shop))
    (verdict,) = (shop / ".coe/verdicts").iterdir()
    verdict.write_text("{")
    edit(shop, "monitoring: shadow", "monitoring: audits")

    refused = attempt(shop, "check")
    assert refused.exit_code != 0
    assert "whether a cascade has failed in shadow mode" in refused.error


def test_a_drift_alert_ends_the_verdict_and_the_list_of_differing_queries_restarts(shop: Path) -> None:
    serve(shop, scores(3000, noise=0.1))
    (shop / "labels.csv").write_text("id,label\nq0,fraud\n")
    assert run(shop, *LABELS).stdout.startswith("The limit is shown to hold")

    serve(shop, scores(1000, noise=DRIFTED), step=1)
    report = run(shop, *LABELS)
    assert re.match("The limit needs .* since the drift alert", report.text)
    assert not re.search("Met: [^.]*accuracy", report.text)

    labeled = label_differing(shop)
    shadow = accuracy_of(shop)["shadow"]
    assert (shadow["holds"], shadow["differing"], shadow["labeled_differing"]) == (False, labeled, labeled)


def test_a_sampled_ledger_uses_every_label_and_is_read_once(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    edit(shop, "monitoring: shadow", "monitoring: shadow\nservice: {ledger: {sample: 0.01}}")
    serve(shop, scores(1500, noise=DRIFTED))
    labeled = label_differing(shop)

    passes: Counter[Path] = Counter()
    read = PartReader.records

    def counting(part: PartReader, skip: int = 0):
        passes[part.path] += 1
        return read(part, skip)

    monkeypatch.setattr(PartReader, "records", counting)
    accuracy = accuracy_of(shop)

    assert (accuracy["shadow"]["holds"], accuracy["shadow"]["labeled_differing"]) == (False, labeled)
    assert accuracy["unmatched_labels"] == 0
    assert list(passes.values()) == [1]


def test_labels_of_a_live_cascade_outlast_a_new_placement(shop: Path) -> None:
    edit(shop, "monitoring: shadow", "service: {audits: {share: 0.2, usd_per_hour: 10}}")
    edit(shop, "answer_if: confidence", "answer_if: confidence >= 0.7")
    serve(shop, scores(1000, noise=DRIFTED))
    labeled = label_differing(shop)

    edit(shop, "load: 100/s", "load: 200/s")
    serve(shop, scores(100), step=1)
    accuracy = accuracy_of(shop)

    assert len(list((shop / ".coe/ledger").glob("*.plan.json"))) == 2
    assert (accuracy["answers"], accuracy["labeled_differing"]) == (1100, labeled)


def test_odd_ids_keep_their_labels(shop: Path) -> None:
    ids = ["a", " a", "a ", "e\u0301", "\u00e9", "b\u200b", "=1", "'=1", "\\x41\x07", "c\nd", 'q"', "007", "NA", " "]
    differing = np.array([[9, -9], [-9, 9]] * 7, np.float32)
    edit(shop, "monitoring: shadow", "monitoring: shadow\nservice: {audits: {alarm_above: 0.9}}")

    service = VirtualService(coe.open(shop), speedup=ROOMY)
    service.send(scores(500, noise=0))
    service._run(service.router.predict(dict(zip(ids[:10], differing, strict=False)), 30))
    service._run(service.router.predict(dict(zip(ids[10:], differing, strict=False)), 30))
    service.stop()

    assert label_differing(shop) == len(ids)
    accuracy = accuracy_of(shop)
    assert (accuracy["shadow"]["reference_correct"], accuracy["unmatched_labels"]) == (len(ids), 0)
