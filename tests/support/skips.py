"""A pytest plugin that, in CI, turns every skip into a failure unless its reason is listed here."""

from __future__ import annotations

import os
import sys
from collections.abc import Generator

import pytest

ALLOWED = {
    "needs published data": "the data sets are large, and not part of the repository",
    "needs a network namespace": "it takes root, /dev/net/tun and iproute2, which a container may lack",
    "needs the right to mount": "it takes root, and a container may forbid it",
    "only root may give files away": "CI may run as an ordinary user",
    "SCIPY_ARRAY_API is not set": "scikit-learn's own check of array API inputs, which the estimator does not claim",
    "the Hugging Face hub cannot be reached": "an outage of the hub says nothing about a change",
    "needs vLLM": "it takes minutes to install, and pins its own torch",
    "needs a real GPU": "the stand-in has no kernels to compile or to round; `make test-gpu` runs these on a GPU",
    "needs torch": "the environment of `make test-newest` has no torch",
}
"""Words of a skip's reason -> why CI accepts it."""

if sys.platform != "linux":
    ALLOWED["needs Linux"] = "the fast tests also run on macOS"


def needs_linux(feature: str) -> pytest.MarkDecorator:
    """Return a marker that skips a test on other systems."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs Linux for {feature}")


def _checked[Report: (pytest.TestReport, pytest.CollectReport)](report: Report) -> Report:
    """The report, failed if it is of a skip that CI does not accept."""
    if os.environ.get("CI") and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2]
        if not any(words in reason for words in ALLOWED):
            report.outcome = "failed"
            report.longrepr = f"{reason}\nCI accepts only the skips listed in tests/support/skips.py"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Check a skipped test."""
    return _checked((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Check a skipped file."""
    return _checked((yield))
