"""The files of 0.1.0 that hold cascades.

Its cascades had names. Its fronts had neither the candidates for a certificate nor the items that the search saw.
"""

from __future__ import annotations

from typing import Any, NoReturn

from coe.errors import InvalidInput, Problem


def drop_name(cascade: dict[str, Any], _where: str) -> dict[str, Any]:
    """Remove a cascade's name."""
    return _unnamed(cascade)


def drop_name_in_plan(plan: dict[str, Any], _where: str) -> dict[str, Any]:
    """Remove the name of a plan's cascade."""
    return _with_unnamed_cascade(plan)


def front_to_version_2(front: dict[str, Any], _where: str) -> dict[str, Any]:
    """Convert a front, which then has no candidates."""
    lists = (front.get("points", []), front.get("singles", []))
    if "version" not in front or not all(isinstance(points, list) for points in lists):
        return front  # 0.1.0 wrote no such file, so validation decides

    points, singles = ([_migrated_point(point) for point in points] for points in lists)

    # Nothing was chosen if no cascade was cheaper than the reference model and as accurate.
    reference_alone = next((point for point in singles if _is_only(point, front.get("reference"))), None)
    chosen = _migrated_point(front.get("chosen")) or reference_alone

    migrated = {"version": 2, "points": points, "singles": singles, "candidates": [], "chosen": chosen}
    return {"claim": "loss", **front, **migrated}


def refuse_gears(_gears: dict[str, Any], where: str) -> NoReturn:
    """Raise `InvalidInput` that names the replacement for gears."""
    rule = "gears were removed: use autoscaling instead, or plan for the peak load"
    remedy = "in coe.yaml: `service: {scaling: {policy: reach}}`, or `promise: {load: 500/s}`"
    raise InvalidInput(Problem(where, rule, remedy=remedy))


def _migrated_point(point: Any) -> Any:
    return _with_unnamed_cascade(_without(point, "loss_upper_bound")) if isinstance(point, dict) else point


def _is_only(point: Any, member: object) -> bool:
    match point:
        case {"cascade": {"tiers": [{"members": [name]}]}}:
            return bool(name == member)
    return False


def _with_unnamed_cascade(data: dict[str, Any]) -> dict[str, Any]:
    cascade = data.get("cascade")
    return {**data, "cascade": _unnamed(cascade)} if isinstance(cascade, dict) else data


def _unnamed(cascade: dict[str, Any]) -> dict[str, Any]:
    return _without(cascade, "name") if isinstance(cascade.get("name"), str) else cascade


def _without(data: dict[str, Any], key: str) -> dict[str, Any]:
    return {name: value for name, value in data.items() if name != key}
