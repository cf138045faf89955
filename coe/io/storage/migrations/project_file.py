"""The migration of `coe.yaml`: the user's file, and the copy in each kept release.

Up to release 0.11.0, a file had today's defaults only with the line `defaults: 2`, and twelve keys selected earlier
behavior. The file states no version and is never rewritten, so it is migrated whenever it is read.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.io.storage.parsing import KeyPath, LineNumbers, dotted, flow_yaml
from coe.types.pool import runner_called

Keys = Mapping[str, Any]
"""A `coe.yaml` or one of its sections, as written."""
Digests = Mapping[str, str]
"""The digest of each key of a `coe.yaml`."""

FILE_VERSION = 2
"""The version that a kept release records for its copy. Version 1 is that of 0.11.0 and before."""

RETIRED_KEYS: dict[KeyPath, object] = {
    ("defaults",): 2,
    ("compact_sets",): True,
    ("cross_validation",): True,
    ("extra_routers",): True,
    ("fine_thresholds",): True,
    ("lazy_advice",): True,
    ("strong_students",): True,
    ("tokenization",): "pipelined",
    ("service", "cancellable_updates"): True,
    ("service", "shared_pin"): True,
    ("service", "strict_rounds"): True,
    ("service", "strict_target"): True,
    ("service", "strict_uploads"): True,
}
"""The keys that no longer exist, each with the value that asks for today's behavior."""

_UNSAFE_DEFAULTS: dict[KeyPath, object] = {("service", "degraded"): "answer", ("long_texts",): "truncate"}
"""The defaults of a classifier up to release 0.11.0, even with `defaults: 2`."""

_EARLIER_MAX_REPLICAS = 100
_KEYS_THAT_LIFTED_THE_MAXIMUM = ("target_utilization", "peak_window_s", "node_start_s", "rent_beyond_plan", "max_cost")
_HOSTS = "openai anthropic deepseek gemini groq mistral openrouter together xai ollama vllm".split()  # noqa: SIM905
_LOAD_FILE = re.compile(r"ledger|.*\.(csv|tsv|txt|jsonl?|gz|bz2|xz|zst|zip)|(\.|[^\d\s].*)/.*", re.IGNORECASE)


def migrate_users_file(path: Path, keys: Keys, line_numbers: LineNumbers) -> dict[str, Any]:
    """Return a file's keys without the retired ones. The path and the line numbers are for errors.

    Raises:
        InvalidInput: A retired key asks for behavior that no longer exists.
    """
    if problems := list(_unavailable_behavior(path, keys, line_numbers)):
        raise InvalidInput(problems)
    return _with_current_names(keys)


def migrate_kept_file(keys: Keys, version: int) -> dict[str, Any]:
    """Return the keys of a release's copy, with the values that its omitted keys had when it was deployed."""
    migrated = _with_current_names(keys)
    if version == FILE_VERSION:
        return migrated

    if keys.get("defaults") == 2:
        earlier = {} if keys.get("routes") else _omitted(keys, _UNSAFE_DEFAULTS)
    else:
        earlier = _earlier_defaults(keys)

    for key_path, value in earlier.items():
        migrated = _with_value(migrated, key_path, value)
    return migrated


def equivalent_spellings(written: Keys, deciding: Keys) -> list[Keys]:
    """Return the forms of a file whose digests a deployment record up to release 0.11.0 may have.

    Args:
        written: The migrated keys. Without `defaults: 2`, those that repeat their default counted.
        deciding: Those that do not. With the line, some defaults counted as written.
    """
    spellings = [written, _with_recorded_defaults(deciding)]
    if _autoscales(written) and "max_replicas" not in _section(written, "service", "scaling"):
        spellings.append(_with_value(written, ("service", "scaling", "max_replicas"), None))
    return spellings


def migrate_digests(recorded: Digests, current: Digests, equivalent: Sequence[Digests]) -> dict[str, str]:
    """Return a record's digests without the retired keys, and in today's form where they stand for today's value.

    Args:
        recorded: The record's digests.
        current: Those of the project's file.
        equivalent: Those of its `equivalent_spellings`.
    """
    migrated = {}
    for key, digest in recorded.items():
        is_unchanged = any(digests.get(key) == digest for digests in equivalent)
        if is_unchanged and key in current:
            migrated[key] = current[key]
        elif not is_unchanged and (key,) not in RETIRED_KEYS:
            migrated[key] = digest
    return migrated


def _with_recorded_defaults(keys: Keys) -> dict[str, Any]:
    """Return a classifier's keys with the defaults that a deployment record of `defaults: 2` took for written."""
    defaults: dict[KeyPath, object] = {("preprocessing",): "fast"}
    if keys.get("promise"):
        defaults["promise", "each_class"] = "auto"
        defaults["promise", "target_utilization"] = "auto"
        defaults["monitoring",] = "audits"

    if _autoscales(keys):
        defaults["service", "scaling", "max_replicas"] = None

    for name, entry in _section(keys, "models").items():
        if isinstance(entry, Mapping):
            defaults |= {("models", name, key): value for key, value in _recorded_model_defaults(entry).items()}

    filled = dict(keys)
    for key_path, value in _omitted(keys, defaults).items():
        filled = _with_value(filled, key_path, value)
    return filled


def _recorded_model_defaults(entry: Keys) -> dict[str, str]:
    names = {name.lower() for name in (*entry, *_section(entry, "options"))}

    if "prompt" in entry and any(runner_called(name) in ("transformers", "peft", "lora") for name in entry):
        return {"decoding": "greedy"}
    if not names.isdisjoint(_HOSTS) and names.isdisjoint({"pattern", "normalise", "letters", "classes", "serve"}):
        return {"extract": "label"}
    return {}


def _unavailable_behavior(path: Path, keys: Keys, line_numbers: LineNumbers) -> Iterator[Problem]:
    for key_path, current in RETIRED_KEYS.items():
        written = _section(keys, *key_path[:-1]).get(str(key_path[-1]), current)
        if key_path == ("extra_routers",) and not _accepts_remote_clients(keys) and written is False:
            continue
        if written == current and type(written) is type(current):
            continue

        line = f":{line_numbers[key_path]}" if key_path in line_numbers else ""
        where = f"{path}{line}: {dotted(key_path)}"

        if key_path == ("defaults",):
            yield Problem(where, "is retired: there is one set of defaults", repr(written), _defaults_remedy(keys))
        else:
            rule = f"is retired: every project behaves as with `{key_path[-1]}: {flow_yaml(current)}`"
            yield Problem(where, rule, flow_yaml(written), "remove it")


def _defaults_remedy(keys: Keys) -> str:
    if keys["defaults"] != 1:
        return "remove it"

    sections: dict[str, Any] = {}
    for key_path, value in _earlier_defaults(keys).items():
        sections = _with_value(sections, key_path, value)

    lines = "".join(f"\n  {name}: {flow_yaml(value)}" for name, value in sections.items())
    return f"remove it. To keep the earlier values, add these keys to their sections:{lines}" if lines else "remove it"


def _earlier_defaults(keys: Keys) -> dict[KeyPath, object]:
    """Return the values that a file's omitted keys had without `defaults: 2`, where they differ from today's."""
    defaults: dict[KeyPath, object] = {}
    if not keys.get("routes"):
        defaults |= _earlier_classifier_defaults(keys)

    defaults["service", "billing", "split"] = "queries"
    defaults["service", "kubernetes", "restricted"] = False
    return _omitted(keys, defaults)


def _earlier_classifier_defaults(keys: Keys) -> dict[KeyPath, object]:
    defaults: dict[KeyPath, object] = {
        **_UNSAFE_DEFAULTS,
        ("preprocessing",): "standard",
        ("service", "slow_calls"): "abandon",
        ("service", "hung_calls"): "warn",
    }

    if promise := _section(keys, "promise"):
        defaults["promise", "each_class"] = None
        defaults["promise", "target_utilization"] = "60%"
        if promise.get("differs") is None:  # `differs` always had audits
            defaults["monitoring",] = None

    if _autoscales(keys):
        defaults |= {("service", "scaling", key): value for key, value in _earlier_ceiling(keys).items()}
    return defaults


def _earlier_ceiling(keys: Keys) -> dict[str, object]:
    """Return the limits of a `scaling` section that has only the keys of release 0.4.0."""
    scaling = _section(keys, "service", "scaling")
    minimum = scaling.get("min_replicas", 1)

    has_later_form = keys["service"]["scaling"] is True or not isinstance(minimum, int) or minimum == 0
    if has_later_form or not scaling.keys().isdisjoint(("max_replicas", *_KEYS_THAT_LIFTED_THE_MAXIMUM)):
        return {}

    load = _section(keys, "promise").get("load")
    if isinstance(load, Mapping) or _LOAD_FILE.fullmatch(str(load)):
        return {"rent_beyond_plan": False}
    return {"max_replicas": max(_EARLIER_MAX_REPLICAS, minimum), "rent_beyond_plan": False}


def _with_current_names(keys: Keys) -> dict[str, Any]:
    migrated = {name: value for name, value in keys.items() if (name,) not in RETIRED_KEYS}

    if service := _section(keys, "service"):
        migrated["service"] = {name: value for name, value in service.items() if ("service", name) not in RETIRED_KEYS}

    if _section(keys, "service", "kubernetes").get("restricted", False) is None:
        migrated = _with_value(migrated, ("service", "kubernetes", "restricted"), False)

    if routes := _section(keys, "routes"):
        migrated["routes"] = {name: migrate_route(route) for name, route in routes.items()}
    return migrated


def migrate_route(entry: Any) -> Any:
    """Return the entry of a route or a task with `watch_only` for `confirm`, its name up to release 0.2.0."""
    if not isinstance(entry, Mapping):
        return entry

    migrated = {"watch_only" if key == "confirm" else key: value for key, value in entry.items()}
    if tasks := _section(entry, "tasks"):
        migrated["tasks"] = {name: migrate_route(task) for name, task in tasks.items()}
    return migrated


def _accepts_remote_clients(keys: Keys) -> bool:
    access = _section(keys, "service", "access")
    has_access = bool(access.get("tokens") or access.get("anyone"))
    return has_access and not keys.get("routes") and _section(keys, "service").get("host", "0.0.0.0") == "0.0.0.0"


def _autoscales(keys: Keys) -> bool:
    return _section(keys, "service").get("scaling") not in (None, False)


def _omitted(keys: Keys, values: Mapping[KeyPath, object]) -> dict[KeyPath, object]:
    return {path: value for path, value in values.items() if path[-1] not in _section(keys, *path[:-1])}


def _with_value(keys: Keys, path: KeyPath, value: object) -> dict[Any, Any]:
    """Return a copy with one more value. A short form such as `scaling: true` becomes a mapping."""
    name, *rest = path
    return {**keys, name: _with_value(_section(keys, name), tuple(rest), value) if rest else value}


def _section(keys: Mapping[Any, Any], *path: str | int) -> Keys:
    """Return the mapping at a path, which is empty if the section is absent or has a short form."""
    for name in path:
        value = keys.get(name)
        keys = value if isinstance(value, Mapping) else {}
    return keys
