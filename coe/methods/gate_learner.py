"""Logistic gates for the threshold search of `coe.cascade.thresholds`, stored in a project's folder."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from coe.cascade.rules import Rule
from coe.methods.gates import SCHEME, save
from coe.methods.logistic_gates import logistic_gate
from coe.types import BoolArray
from coe.types.pool import GATES
from coe.types.tables import Outputs


@dataclass(frozen=True)
class LogisticGateLearner:
    """Fits gates that predict whether a tier agrees with the reference model.

    Attributes:
        folder: The project's folder. It must be on the import path, where the files of gates are looked up.
    """

    folder: Path

    def fit(self, outputs: Outputs, agrees: BoolArray) -> Rule:
        """Return a gate without storing it."""
        return logistic_gate(outputs, agrees)

    def fit_and_store(self, outputs: Outputs, agrees: BoolArray) -> str:
        """Store a gate, and return the name of its rule.

        The file is named after its content, so a new search never replaces the gate of a running service.
        """
        staging = self.folder / GATES / ".new.safetensors"
        staging.parent.mkdir(parents=True, exist_ok=True)
        digest = save(staging, logistic_gate(outputs, agrees)).rpartition("#")[2]

        name = f"{GATES}/{digest}.safetensors"
        staging.replace(self.folder / name)
        return f"{SCHEME}:{name}#{digest}"
