"""A ladder's test is on record, and a what-if reads no certification rows."""

from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.cascade import borderline
from coe.project.stages import peak_thresholds
from coe.project.stages.error_budget import recorded_attempts
from coe.project.stages.peak_thresholds import stored_ladder
from coe.project.what_if.forecast import WOULD_FAIL
from coe.project.what_if.variant import variant_of
from coe.types import Looks
from tests.support.planning.timed_starter import write_project

SETTINGS = {
    "timings": {"small": {"core": {1: "1 ms"}}, "large": {"core": {1: "30 ms"}}},
    "cascade": [{"ask": "small", "answer_if": "confidence"}, "large"],
    "machines": ["aws/c7i.large"],
    "service": {"scaling": False},
}
PROMISE = {"accuracy": "within 3% of large", "p99": "2 s", "load": {"mean": "40/s", "peak": "120/s"}}
GATED = [{"ask": "small", "answer_if": "confidence >= 0.9"}, "large"]


def project_in(folder, rows=1500, **promise):
    write_project(folder, {"small": 0.3, "large": 0.05}, rows, promise=PROMISE | promise, **SETTINGS)
    return coe.open(folder)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A project with its predictions and its candidates, but without a test."""
    project = project_in(tmp_path_factory.mktemp("untested"))
    project.stages.cascades.candidate_front()
    return project


def test_the_shortest_ladder_spends_error_budget(tmp_path, monkeypatch):
    monkeypatch.setattr(borderline, "MAX_RUNGS", 2)
    project = project_in(tmp_path, at_peak="9%")

    project.cascades()

    assert len(recorded_attempts(project.cache).questions) == 2


def test_a_stored_ladder_is_not_reused_for_a_stricter_limit_at_a_peak(project):
    table = project.stages.predictions.table()
    front = project.stages.cascades.candidate_front()
    rungs = borderline.ladder_cascades(front, table, 0.2)[::4]

    loose = stored_ladder(project.cache, front, rungs, table, 0.2, Looks())
    strict = stored_ladder(project.cache, front, rungs, table, 0.04, Looks())

    assert len(strict.rungs) < len(loose.rungs)
    assert strict.peak_epsilon == 0.04


def test_a_ladder_is_certified_once(project, monkeypatch):
    table = project.stages.predictions.table()
    front = project.stages.cascades.candidate_front()
    rungs = borderline.ladder_cascades(front, table, 0.2)[::8]
    first = stored_ladder(project.cache, front, rungs, table, 0.2, Looks())

    monkeypatch.setattr(peak_thresholds, "certify_ladder", lambda *_: pytest.fail("certified again"))

    assert stored_ladder(project.cache, front, rungs, table, 0.2, Looks()) == first


def test_a_forecast_ignores_certification_labels_with_which_a_cascade_would_pass(project, monkeypatch):
    table = project.stages.predictions.table()
    small = table.answers[:, table.members.index("small")]
    flattering = replace(table, labels=np.where(table.splits == "certification", small, table.labels))
    monkeypatch.setattr(type(project.stages.predictions), "table", lambda _: flattering)

    with variant_of(project, project.stages, {"cascade": ["small"]}) as variant:
        assert WOULD_FAIL in str(variant.failure)


def test_a_what_if_of_the_prevalence_weights_the_rows_anew(project):
    with variant_of(project, project.stages, {"prevalence": {"yes": "20%"}, "cascade": GATED}) as variant:
        table = variant.stages.predictions.table().split("certification")

    assert table.mean(table.labels == table.classes.index("yes")) == pytest.approx(0.2)
