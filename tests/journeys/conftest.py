"""Fixtures of the journeys."""

from __future__ import annotations

import pytest

pytest.register_assert_rewrite("tests.journeys.steps")


@pytest.fixture(scope="session")
def models(tmp_path_factory):
    """The trained models, which all journeys share."""
    from tests.journeys.projects import model_store  # imports scikit-learn

    return model_store(tmp_path_factory.mktemp("journey-models"))


@pytest.fixture(autouse=True)
def _tracebacks(monkeypatch):
    monkeypatch.setenv("COE_TRACEBACK", "1")
