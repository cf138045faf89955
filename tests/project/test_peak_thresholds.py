"""When a project gets a second threshold, and which thresholds are tested for it."""

from types import SimpleNamespace

import numpy as np
import pytest

from coe.cascade.borderline import Ladder
from coe.project.cache import ProjectCache
from coe.project.stages import peak_thresholds
from coe.project.stages.peak_thresholds import rungs_to_test, stored_ladder, why_one_threshold
from coe.types import Looks, Scaling
from coe.types.loads import LoadCurve
from tests.project.test_further_attempts import project_in
from tests.support import factories


def reason(load=None, scaling=None, sites=None, *, is_remote=False):
    file = SimpleNamespace(service=SimpleNamespace(scaling=scaling), sites=sites)
    reference = SimpleNamespace(name="large", traits=SimpleNamespace(is_remote=is_remote))
    return why_one_threshold(file, load or LoadCurve.daily(40, 120), reference)


@pytest.fixture(scope="module")
def searched(tmp_path_factory):
    """The candidates of a project, and its predictions."""
    stages = project_in(tmp_path_factory.mktemp("searched"), rows=600, accuracy="within 5% of large").stages
    return stages.cascades.candidate_front(), stages.predictions.table()


@pytest.fixture
def cache(tmp_path):
    return ProjectCache(tmp_path)


def gated(*thresholds, rule="score"):
    return [factories.cascade(first=("small",), rule=rule, threshold=threshold) for threshold in thresholds]


@pytest.mark.parametrize("load", [LoadCurve.daily(40, 120), LoadCurve(np.array([40.0, 120.0]), 3600.0)], ids=str)
def test_a_fixed_fleet_under_a_varying_load_may_gain_from_a_second_threshold(load):
    assert reason(load) == ""


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"load": LoadCurve.constant(120)}, "the load is constant"),
        ({"scaling": Scaling()}, "autoscaling already follows the load"),
        ({"is_remote": True}, "large does not run on the plan's nodes"),
        ({"sites": {"ingress": "edge"}}, "the data transfer between `sites`"),
    ],
)
def test_each_obstacle_to_a_second_threshold_is_named(changes, words):
    assert reason(**changes).startswith(words)


def test_rungs_are_stored_for_one_limit_at_the_peak(cache, searched, monkeypatch):
    monkeypatch.setattr(peak_thresholds, "ladder_cascades", lambda *_: gated(0.9, 0.7))
    rungs_to_test(cache, *searched, 0.1, None)

    monkeypatch.setattr(peak_thresholds, "ladder_cascades", lambda *_: gated(0.8))

    assert rungs_to_test(cache, *searched, 0.1, None) == gated(0.9, 0.7)
    assert rungs_to_test(cache, *searched, 0.2, None) == gated(0.8)


def test_a_written_threshold_becomes_a_rung_in_its_place(cache, searched, monkeypatch):
    monkeypatch.setattr(peak_thresholds, "ladder_cascades", lambda *_: gated(0.9, 0.7))

    assert rungs_to_test(cache, *searched, 0.1, *gated(0.8)) == gated(0.9, 0.8, 0.7)


def test_the_rungs_of_a_users_rule_are_never_stored(cache, searched, monkeypatch):
    front, table = searched
    (custom,) = gated(0.9, rule="rules:edited")
    front = front.model_copy(update={"path": (front.alone.model_copy(update={"cascade": custom}),)})

    for threshold in (0.9, 0.8):
        monkeypatch.setattr(peak_thresholds, "ladder_cascades", lambda *_, bar=threshold: gated(bar))

        assert rungs_to_test(cache, front, table, 0.1, None) == gated(threshold)


def test_the_ladder_of_a_users_rule_is_certified_each_time(cache, searched, monkeypatch):
    front, table = searched
    tests = []
    ladder = Ladder(peak_epsilon=0.1, looks=Looks())
    monkeypatch.setattr(peak_thresholds, "certify_ladder", lambda *arguments: tests.append(arguments) or ladder)

    for _ in range(2):
        assert stored_ladder(cache, front, gated(0.9, 0.8, rule="rules:edited"), table, 0.1, Looks()) == ladder

    assert len(tests) == 2
