"""The arguments with which MLflow stores a `CascadeClassifier` that loads in a new environment."""

from __future__ import annotations

from importlib import metadata
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

_ALWAYS_NEEDED = ("scikit-learn", "skops", "pandas")


def mlflow_options(estimators: Any) -> dict[str, Any]:
    """Return the arguments for a classifier with these fitted estimators; see `CascadeClassifier.mlflow_options`."""
    declared = map(Requirement, metadata.requires("coe") or ())
    names = {requirement.name for requirement in declared if requirement.marker is None} - {"ray"}

    distributions = metadata.packages_distributions()
    for estimator in estimators:
        for part in (estimator, *estimator.get_params().values()):
            names.update(distributions.get(type(part).__module__.partition(".")[0], ()))

    return {
        "serialization_format": "cloudpickle",
        "code_paths": [str(Path(__file__).parents[1])],
        "pip_requirements": [
            f"{name}=={metadata.version(name)}" for name in sorted({*names, *_ALWAYS_NEEDED} - {"coe"})
        ],
    }
