"""Files of earlier releases in today's form.

In 0.1.0, cascades had names, and fronts (version 1) had neither the candidates for a certificate nor the items that
the search saw. In 0.7.0, token counts had the kind of client tokens.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any, NoReturn

from coe.errors import InvalidInput, Problem
from coe.types import Plan

GEARS = "gears were removed: use autoscaling instead, or plan for the peak load"
LATER_TOKENS = ("cached", "cache_written", "reasoning")
"""Kinds of tokens whose prices 0.1.0 did not know."""
INSTEAD = "in coe.yaml: `service: {scaling: {policy: reach}}`, or `promise: {load: 500/s}`"


def present_form(data: dict[str, Any], where: str) -> dict[str, Any]:
    """The content of a file of ours, of whichever release.

    Raises `InvalidInput` for gears, with the key that took their place.
    """
    if data.get("kind") == "gears":
        refuse_gears(where)
    if _has_token_counts(data, where):
        return {**data, "kind": "token_counts"}

    found: dict[str, Any] = _without_names(data)
    return _present_front(found) if found.get("kind") == "front" and found.get("version") == 1 else found


def refuse_gears(where: str) -> NoReturn:
    """Raise `InvalidInput` that names what took the place of gears."""
    raise InvalidInput(Problem(where, GEARS, remedy=INSTEAD))


def _has_token_counts(data: Mapping[str, Any], where: str) -> bool:
    """Return whether a file of the kind `tokens` has token counts. For a model without a tokenizer, it has no keys."""
    if data.get("kind") != "tokens" or "tokens" in data:
        return False
    return "counts" in data or PurePath(where).match("tokens/*.json")


def _without_names(value: Any) -> Any:
    if isinstance(value, Mapping):
        is_named = value.get("kind") == "cascade" and isinstance(value.get("name"), str)
        return {key: _without_names(inner) for key, inner in value.items() if key != "name" or not is_named}
    return [_without_names(inner) for inner in value] if isinstance(value, list) else value


def _present_front(front: dict[str, Any]) -> dict[str, Any]:
    """A front of version 1 as one of version 2."""
    points = {
        key: [{name: v for name, v in point.items() if name != "loss_upper_bound"} for point in front.get(key, ())]
        for key in ("points", "singles")
    }
    chosen = front.get("chosen")
    if chosen is None:  # then nothing was cheaper and as accurate
        alone = [[front.get("reference")]]
        chosen = next((p for p in points["singles"] if [t["members"] for t in p["cascade"]["tiers"]] == alone), None)
    else:
        chosen = {name: value for name, value in chosen.items() if name != "loss_upper_bound"}
    return {"claim": "loss", **front, **points, "version": 2, "candidates": [], "chosen": chosen}


def plan_fingerprint(plan: Plan, written: Mapping[str, Any]) -> str:
    """The fingerprint that release 0.1.0 gave a plan, by which its ledgers name it. written: the file's content as it was.

    Plans had names then, and lacked the keys that later releases added.
    """
    data = plan.model_dump(mode="json")
    cascade = data["cascade"]
    cascade["name"] = written.get("cascade", {}).get("name")
    later: list[tuple[dict[str, Any], tuple[str, ...]]] = [
        (data, ("unproven",)),
        (cascade, ("chosen_on", "compared")),
        (cascade["certificate"] or {}, ("level", "looks")),
        *((member, ("sha256",)) for member in data["pool"]["members"]),
        *((price, tuple(f"usd_per_million_{kind}_tokens" for kind in LATER_TOKENS)) for price in data["apis"]),
    ]
    for part, keys in later:
        for key in keys:
            part.pop(key, None)
    return hashlib.sha256(json.dumps(data, sort_keys=True, separators=(",", ":")).encode()).hexdigest()
