"""The matrix of journeys, and the combinations that coe refuses. CI runs a sample of the journeys."""

from __future__ import annotations

import pytest

from tests.journeys import steps
from tests.journeys.commands import run_refused
from tests.journeys.matrix import REFUSALS, all_journeys, refused_journey, sample_journeys
from tests.journeys.projects import generated_project

pytestmark = pytest.mark.slow

SAMPLE = sample_journeys()
JOURNEYS = [pytest.param(journey, marks=() if journey in SAMPLE else pytest.mark.long) for journey in all_journeys()]


@pytest.mark.parametrize("journey", JOURNEYS, ids=str)
def test_all_commands_succeed_with_consistent_results(journey, models, tmp_path):
    with generated_project(journey, models, tmp_path) as project:
        steps.run_journey(project)


@pytest.mark.parametrize("refusal", REFUSALS, ids=lambda refusal: str(refused_journey(refusal)))
def test_an_unsupported_combination_is_refused_with_its_cause(refusal, models, tmp_path):
    with generated_project(refused_journey(refusal), models, tmp_path) as project:
        run_refused(project.folder, "check", cause=refusal.cause)
