"""The values of the keys that a `coe.yaml` omits."""

from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from coe.deploy.services.deployment_record import settings_digests
from coe.io.storage.parsing import KeyPath
from coe.project.file import ProjectFile, parse_settings
from coe.project.written_keys import CONTEXTUAL_KEYS

PROMISE = {"p99": "500 ms", "load": "100/s"}
PROJECT = {"models": {"small": "models:small", "large": "models:large"}, "data": {"file": "a.csv"}, "promise": PROMISE}


def parse(**keys: Any) -> ProjectFile:
    return parse_settings(Path("coe.yaml"), PROJECT | keys, {})


def with_value(keys: dict, path: KeyPath, value: object) -> dict:
    name, *rest = path
    section = keys[name] if isinstance(keys.get(name), dict) else {}
    return {**keys, name: with_value(section, rest, value) if rest else value}


def written_keys(settings: BaseModel, parent: KeyPath = ()) -> set[KeyPath]:
    paths = {(*parent, name) for name in settings.model_fields_set}
    sections = ((name, value) for name, value in settings if isinstance(value, BaseModel))
    return paths.union(*(written_keys(value, (*parent, name)) for name, value in sections))


def omitted_keys(settings: BaseModel, keys: object, parent: KeyPath = ()) -> Iterator[tuple[KeyPath, object]]:
    """Yield each key that a file omits, with the value that it gets."""
    keys = keys if isinstance(keys, dict) else {}
    for name, value in settings:
        if isinstance(value, BaseModel):
            yield from omitted_keys(value, keys.get(name), (*parent, name))
        elif name not in keys:
            yield (*parent, name), to_jsonable_python(value)


@pytest.mark.parametrize(
    ("key", "default", "other"),
    [
        ("promise.each_class", "auto", None),
        ("promise.target_utilization", "auto", 0.6),
        ("monitoring", "audits", None),
        ("preprocessing", "fast", "standard"),
        ("service.scaling.max_replicas", None, 100),
        ("service.scaling.rent_beyond_plan", True, False),
        ("service.slow_calls", "wait", "abandon"),
        ("service.hung_calls", "restart", "warn"),
        ("service.ledger.history_days", 90, 365),
        ("service.billing.split", "work", "queries"),
        ("service.kubernetes.restricted", True, False),
    ],
)
def test_the_safe_value_applies_unless_another_is_written(key, default, other):
    keys = PROJECT | {"service": {"scaling": True}}

    assert attrgetter(key)(parse(**keys)) == default
    assert attrgetter(key)(parse(**with_value(keys, key.split("."), other))) == other


def test_either_key_turns_audits_off():
    assert parse().asks_for_audits
    assert not parse(monitoring=None).asks_for_audits
    assert not parse(service={"audits": None}).asks_for_audits


@pytest.mark.parametrize("service", [{}, {"scaling": True, "audits": {}}])
def test_writing_a_default_changes_no_setting(service):
    keys = PROJECT | {"service": service}
    expected = parse(**keys)
    omitted = dict(omitted_keys(expected, keys))
    assert len(omitted) > 70

    for path, value in omitted.items():
        settings = parse(**with_value(keys, path, value))

        assert settings.model_dump() == expected.model_dump(), path
        if not ".".join(path).startswith(CONTEXTUAL_KEYS):
            assert written_keys(settings) == written_keys(expected), path
            assert settings_digests(settings) == settings_digests(expected), path


@pytest.mark.parametrize("scaling", [{}, {"node_idle_s": 60}, {"min_replicas": 2}])
def test_every_form_of_scaling_allows_standbys(scaling):
    settings = parse(service={"scaling": scaling}).service.scaling

    assert (settings.max_replicas, settings.rent_beyond_plan) == (None, True)


@pytest.mark.parametrize(
    ("service", "is_allowed"),
    [
        ({}, False),
        ({"access": {"tokens": "tokens.yaml"}}, True),
        ({"access": {"anyone": True}, "host": "0.0.0.0"}, True),
        ({"access": {"tokens": "tokens.yaml"}, "host": "127.0.0.1"}, False),
    ],
)
def test_extra_routers_need_a_service_that_may_listen_on_all_addresses(service, is_allowed):
    assert parse(service=service).allows_extra_routers is is_allowed
