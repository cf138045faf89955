"""What-if changes of the key `placement`, such as ``placement.large=T4``."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import yaml

from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.project.entries import Places
from coe.types import FrozenModel

WHAT_IF = "what if"


class _PlacementKey(FrozenModel):
    placement: dict[str, Places]


def split_placement(
    changes: Mapping[str, str | float], models: Collection[str]
) -> tuple[dict[str, Places], dict[str, str | float]]:
    """Return the entries of `placement` among some changes, and the other changes. Values are as in `coe.yaml`.

    Raises:
        InvalidInput: An entry names no model, or its value is invalid.
    """
    entries = {}
    others = {}
    for key, value in changes.items():
        prefix, _, model = key.partition(".")
        if prefix != "placement":
            others[key] = value
            continue

        where = f"{WHAT_IF} {key}={value}"
        if model not in models:
            remedy = f"write placement.MODEL={value}, with one of {', '.join(models)}"
            raise InvalidInput(Problem(where, "must name a model", remedy=remedy))

        try:
            entries[model] = yaml.safe_load(value) if isinstance(value, str) else value
        except yaml.YAMLError:
            remedy = f'write it as in coe.yaml, and quote it: "{key}=[T4, L4]"'
            raise InvalidInput(Problem(where, "is not valid YAML", remedy=remedy)) from None

    return files.validated(WHAT_IF, {"placement": entries}, _PlacementKey).placement, others
