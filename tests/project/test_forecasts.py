"""A what-if repeats the tests that its project has run, and rehearses all others on stand-ins."""

from types import SimpleNamespace

import numpy as np
import pytest

import coe
from coe.cascade import borderline
from coe.cascade.stand_in_rows import with_stand_in_rows
from coe.project.stages.cascades import Cascades
from coe.project.stages.error_budget import recorded_attempts
from coe.project.stages.not_certified import NotCertified
from coe.project.what_if import forecast
from coe.project.what_if.forecast import WOULD_FAIL, ForecastCascades
from coe.project.what_if.variant import variant_of
from tests.project.test_further_attempts import GATED, PROMISE, SETTINGS
from tests.support.planning.timed_starter import write_project

LOOSE = PROMISE | {"accuracy": "within 8% of large"}


def project_in(folder, rows=800, **settings):
    write_project(folder, {"small": 0.3, "large": 0.05}, rows, **SETTINGS | {"promise": LOOSE} | settings)
    return coe.open(folder)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A project whose cascades are certified."""
    project = project_in(tmp_path_factory.mktemp("certified"))
    project.cascades()
    return project


@pytest.fixture(autouse=True)
def _short_ladders(monkeypatch):
    monkeypatch.setattr(borderline, "MAX_RUNGS", 2)


def certificates(cascades):
    return [cascade.certificate for cascade in cascades]


def test_another_load_keeps_the_certificates_and_the_real_rows(project):
    with variant_of(project, project.stages, {"load": "2x"}) as variant:
        assert not variant.is_forecast
        assert variant.cascades == tuple(project.cascades())
        assert all(certificates(variant.cascades))
        assert variant.stages.cascades.table_for_plans() is project.stages.predictions.table()


def test_another_guarantee_is_rehearsed_on_stand_ins_and_has_no_certificate(project):
    table = project.stages.predictions.table()

    with variant_of(project, project.stages, {"accuracy": "9%"}) as variant:
        assert (variant.is_forecast, variant.failure) == (True, None)
        assert {(cascade.certificate, cascade.compared) for cascade in variant.cascades} == {(None, None)}
        assert np.array_equal(variant.stages.cascades.table_for_plans().labels, with_stand_in_rows(table).labels)

    assert len(recorded_attempts(project.cache).questions) == 1


def test_a_new_front_is_a_forecast_even_beside_a_tested_one(project, monkeypatch):
    tested = project.stages.cascades.candidate_front()
    monkeypatch.setattr(Cascades, "_fronts_to_certify", lambda _, new: [tested, new])

    with variant_of(project, project.stages, {"cascade": GATED}) as variant:
        assert (variant.is_forecast, any(certificates(variant.cascades))) == (True, False)


def test_a_stage_is_no_forecast_before_its_first_test(project):
    stages = project.stages
    stage = ForecastCascades(
        project, stages.pricing, stages.students, stages.predictions, stages.timings, stages.requirements
    )

    assert stage.table_for_plans() is stages.predictions.table()


@pytest.mark.parametrize(("changes", "reduced"), [({"load": "2x"}, "tested"), ({"accuracy": "9%"}, None)])
def test_a_forecast_tests_no_reduced_cascade(project, monkeypatch, changes, reduced):
    monkeypatch.setattr(Cascades, "certify_without", lambda *_: "tested")

    with variant_of(project, project.stages, changes) as variant:
        assert variant.stages.cascades.certify_without(variant.cascades[0], ["small"]) == reduced


@pytest.mark.parametrize(
    ("changes", "expected"),
    [({"accuracy": "9%"}, "certify_all"), ({"accuracy": {"of": "large"}, "budget": "900 USD/month"}, "bound_all")],
)
def test_a_forecast_rehearses_the_test_that_its_promise_needs(project, monkeypatch, changes, expected):
    unexpected = {"certify_all": "bound_all", "bound_all": "certify_all"}[expected]
    monkeypatch.setattr(forecast, unexpected, lambda *_: pytest.fail("the test of another promise"))

    with variant_of(project, project.stages, changes) as variant:
        assert (variant.is_forecast, variant.failure) == (True, None)


def test_a_new_ladder_makes_a_forecast_and_is_not_recorded(project):
    with variant_of(project, project.stages, {"at_peak": "25%"}) as variant:
        assert variant.is_forecast
        assert not any(certificates(variant.cascades))
        assert len(recorded_attempts(variant.project.cache).questions) == 1


def test_a_recorded_ladder_is_no_forecast(tmp_path):
    project = project_in(tmp_path, rows=400, promise=LOOSE | {"at_peak": "25%"})
    cascades = tuple(project.cascades())
    assert len(recorded_attempts(project.cache).questions) == 2

    with variant_of(project, project.stages, {"load": "2x"}) as variant:
        assert (variant.is_forecast, certificates(variant.cascades)) == (False, certificates(cascades))


def test_a_forecast_stays_one_if_its_ladder_needs_no_test(project, monkeypatch):
    monkeypatch.setattr(Cascades, "_is_new_ladder", lambda *_: False)

    with variant_of(project, project.stages, {"accuracy": "9%", "at_peak": "25%"}) as variant:
        assert variant.is_forecast


def test_a_failed_forecast_names_the_written_cascade(project):
    with variant_of(project, project.stages, {"accuracy": "0.1%", "cascade": GATED}) as variant:
        (cascade,) = variant.cascades

        assert (variant.is_forecast, WOULD_FAIL in str(variant.failure)) == (True, True)
        assert (cascade.members, cascade.tiers[0].bar) == (("small", "large"), 0.9)


@pytest.mark.parametrize(("candidates", "path", "named"), [("ab", "cd", "a"), ("", "cd", "c"), ("", "", "alone")])
def test_a_failed_forecast_names_the_first_cascade_that_it_would_test(candidates, path, named):
    def points(*names):
        return [SimpleNamespace(cascade=name) for name in names]

    front = SimpleNamespace(candidates=points(*candidates), path=points(*path), alone=SimpleNamespace(cascade="alone"))

    assert ForecastCascades._failure(SimpleNamespace(is_forecast=True), front, None).cascade == named


@pytest.mark.parametrize(
    ("limits", "attempts"),
    [({"accuracy": "within 3% of large"}, 1), ({"each_class": "within 0.1 points"}, 0)],
    ids=["recorded", "without a chance"],
)
def test_a_test_that_has_failed_is_repeated_with_its_own_explanation(tmp_path, limits, attempts):
    project = project_in(tmp_path, rows=400, cascade=["small"], promise=LOOSE | limits)
    with pytest.raises(NotCertified) as failure:
        project.stages.cascades.certified()
    assert len(recorded_attempts(project.cache).questions) == attempts

    with variant_of(project, project.stages, {"load": "2x"}) as variant:
        assert (variant.is_forecast, str(variant.failure)) == (False, str(failure.value))
