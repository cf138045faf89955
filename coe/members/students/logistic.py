"""Logistic regression with the same penalty in every supported version of scikit-learn."""

from __future__ import annotations

from typing import Any


def logistic_regression(inverse_penalty: float, **params: Any) -> Any:
    """Return an unfitted `LogisticRegression`. scikit-learn 1.10 deprecates its `C` in favor of `alpha = 1 / C`."""
    from sklearn.linear_model import LogisticRegression

    model = LogisticRegression(**params)
    if "alpha" in model.get_params():
        return model.set_params(alpha=1 / inverse_penalty)

    return model.set_params(C=inverse_penalty)
