"""Gives these tests the tiers and the settings of `tests/`, also if they run alone."""

from tests.conftest import pytest_plugins

__all__ = ["pytest_plugins"]
