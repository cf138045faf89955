"""A pytest plugin that lets skl2onnx 1.20 load with scikit-learn 1.10, which Python 3.12 and later get.

skl2onnx imports two estimators that scikit-learn has removed. No test exports them, so placeholders are enough. They
are added when skl2onnx is first imported, because most tests need neither library.
"""

from __future__ import annotations

import sys

REMOVED_ESTIMATORS = ("PassiveAggressiveClassifier", "PassiveAggressiveRegressor")


class PlaceholderHook:
    """An import hook that adds the placeholders, and leaves the import itself to Python."""

    def find_spec(self, name, *_):
        if name != "skl2onnx":
            return

        from sklearn import linear_model

        for estimator in REMOVED_ESTIMATORS:
            if not hasattr(linear_model, estimator):
                setattr(linear_model, estimator, type(estimator, (), {}))


def pytest_configure() -> None:
    """Install the hook."""
    sys.meta_path.insert(0, PlaceholderHook())
