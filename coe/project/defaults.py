"""The key `defaults` of `coe.yaml`, which selects a table of values for the keys that the file omits.

A better default would change existing projects, so it goes into a table that a project opts in to. The table is applied
when the file is read, and other code sees ordinary settings. A released table never changes: add the next one instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel

from coe.cost.hosted import ADDRESSES
from coe.types.pool import runner_called

Keys = Mapping[str, Any]
"""A valid `coe.yaml` or one of its sections, as written."""
KeyPath = tuple[str, ...]

_EACH_MODEL = "models.*."


def _is_any_project(_keys: Keys) -> bool:
    return True


def _is_classifier(keys: Keys) -> bool:
    return not keys.get("routes")


def _has_promise(keys: Keys) -> bool:
    return _is_classifier(keys) and keys.get("promise") is not None


def _autoscales(keys: Keys) -> bool:
    return _section(keys, "service").get("scaling") not in (None, False)


def _accepts_remote_clients(keys: Keys) -> bool:
    """Return whether routers may run on several nodes, where they must listen on all addresses."""
    service = _section(keys, "service")
    access = _section(service, "access")
    has_access = bool(access.get("tokens") or access.get("anyone"))
    return _is_classifier(keys) and has_access and service.get("host", "0.0.0.0") == "0.0.0.0"


def _is_prompted_transformer(entry: Keys) -> bool:
    return "prompt" in entry and any(runner_called(name) in ("transformers", "peft", "lora") for name in entry)


def _is_hosted_without_reply_rule(entry: Keys) -> bool:
    """Return whether a hosted model has no key that decides how its replies are read."""
    names = {name.lower() for name in (*entry, *_section(entry, "options"))}
    return not names.isdisjoint(ADDRESSES) and names.isdisjoint({"pattern", "normalise", "letters", "classes", "serve"})


@dataclass(frozen=True)
class Default:
    """One row of a table.

    Attributes:
        key: A dotted path. `models.*.KEY` is a key of each model's entry in a project of classifiers.
        value: The value as it would be written.
        effect: What it changes, for the reference and for `coe plan --what-if defaults=N`.
        applies: Whether a file can take the key. For a model's key, it gets the model's entry.
    """

    key: str
    value: object
    effect: str
    applies: Callable[[Keys], bool] = _is_classifier


TABLES: dict[int, tuple[Default, ...]] = {
    1: (),
    2: (
        Default("promise.each_class", "auto", "Certifies the recall of rare classes.", _has_promise),
        Default("promise.target_utilization", "auto", "Shrinks a fleet's headroom once measured.", _has_promise),
        Default("monitoring", "audits", "Rechecks a sample of answers to detect drift.", _has_promise),
        Default("extra_routers", True, "Adds routers if that saves nodes.", _accepts_remote_clients),
        Default("lazy_advice", True, "Prices looser constraints only on request."),
        Default("tokenization", "pipelined", "Tokenizes the next batch while the GPU runs."),
        Default("preprocessing", "fast", "Decodes images faster; a few answers may change."),
        Default("compact_sets", True, "Saves memory with 32 or more labels; class indices change."),
        Default("strong_students", True, "Trains a larger encoder where it can pay."),
        Default("cross_validation", True, "Trains students on more of the rows."),
        Default("fine_thresholds", True, "Tests more thresholds, so fewer queries escalate."),
        Default("models.*.decoding", "greedy", "Scores only the tokens that decide.", _is_prompted_transformer),
        Default("models.*.extract", "label", "Reads more forms of replies.", _is_hosted_without_reply_rule),
        Default("service.scaling.max_replicas", None, "Limits replicas to the plan, or to `max_cost`.", _autoscales),
        Default("service.scaling.rent_beyond_plan", True, "Allows standbys for sold-out instance types.", _autoscales),
        Default("service.slow_calls", "wait", "Prefers a late certified answer to a degraded one."),
        Default("service.hung_calls", "restart", "Replaces a replica whose call never returns."),
        Default("service.strict_uploads", True, "Uploads only planned models, and none with withheld data."),
        Default("service.strict_target", True, "Refuses a command that could hit the wrong target."),
        Default("service.strict_rounds", True, "Spends no test if the machine fails to train a student."),
        Default("service.cancellable_updates", True, "Lets a rollback end a waiting update.", _is_any_project),
        Default("service.shared_pin", True, "Keeps a rollback in every clone."),
        Default("service.ledger.history_days", 90, "Deletes exported live queries after 90 days."),
        Default("service.billing.split", "work", "Charges each team for the work that it caused.", _is_any_project),
        Default("service.kubernetes.restricted", True, "Runs pods as user 1000, without privileges.", _is_any_project),
    ),
}
NEWEST = max(TABLES)

CONTEXTUAL_KEYS = (
    "promise.accuracy",  # with `budget`, there is no limit by default
    "service.audits",  # follows `monitoring`
    "service.host",  # these three follow the running cluster
    "service.port",
    "service.route_prefix",
    "service.degraded",  # these two are questions, which a tip asks until the user has answered
    "service.kubernetes.eks_auto_mode",
)
"""The keys without a fixed default. Any value that is written for them is a decision."""


def validate_number(value: object) -> int:
    """Return the value of `defaults`, or raise `ValueError` if it selects no table."""
    if type(value) is int and value > NEWEST:
        raise ValueError(f"must be at most {NEWEST} in this version of coe, got {value}; upgrade coe")
    if type(value) is not int or value not in TABLES:
        raise ValueError(f"must be the number of a table of defaults, got {value!r}; write `defaults: {NEWEST}`")
    return value


def missing_defaults(keys: Keys, number: int) -> dict[KeyPath, Default]:
    """Return the rows of a table that apply to a file and that it does not override."""
    return {path: row for path, row in _applicable(keys, number) if path[-1] not in _section(keys, *path[:-1])}


def with_defaults(keys: Keys, settings: BaseModel, number: int) -> dict[str, Any]:
    """Return a file's keys with a table's values, and without the other keys that only repeat their default.

    Some code tests whether a key was written. Dropping those keys makes a written default equal to an omitted one.

    Args:
        keys: The file as written.
        settings: The result of parsing `keys`.
        number: The table.
    """
    kept = {*dict(_applicable(keys, number)), *(tuple(key.split(".")) for key in CONTEXTUAL_KEYS)}
    resolved = _without_repeated_defaults(keys, settings, kept)

    for path, row in missing_defaults(keys, number).items():
        resolved = with_value(resolved, path, row.value)
    return resolved


def with_value(keys: Keys, path: KeyPath, value: object) -> dict[str, Any]:
    """Return a copy of a file's keys with one more value. A short form such as `scaling: true` becomes a mapping."""
    name = path[0]
    return {**keys, name: with_value(_section(keys, name), path[1:], value) if path[1:] else value}


def _applicable(keys: Keys, number: int) -> Iterator[tuple[KeyPath, Default]]:
    for row in TABLES[number]:
        if not row.key.startswith(_EACH_MODEL):
            if row.applies(keys):
                yield tuple(row.key.split(".")), row
        elif _is_classifier(keys):
            names = (name for name in keys["models"] if row.applies(_section(keys, "models", name)))
            yield from ((("models", name, row.key.removeprefix(_EACH_MODEL)), row) for name in names)


def _without_repeated_defaults(
    keys: Keys, settings: BaseModel, kept: set[KeyPath], parent: KeyPath = ()
) -> dict[str, Any]:
    remaining = {}
    for name, written in keys.items():
        path = (*parent, name)
        parsed = getattr(settings, name)
        is_default = parsed == type(settings).model_fields[name].get_default(call_default_factory=True)

        if path in kept:
            remaining[name] = written
        elif isinstance(written, dict) and isinstance(parsed, BaseModel):
            section = _without_repeated_defaults(written, parsed, kept, path)
            if section or not is_default:
                remaining[name] = section
        elif not is_default:
            remaining[name] = written
    return remaining


def _section(keys: Keys, *path: str) -> Keys:
    """Return the mapping at a path, which is empty if the section is absent or has a short form."""
    for name in path:
        value = keys.get(name)
        keys = value if isinstance(value, dict) else {}
    return keys
