"""The key `defaults`: its tables, and how they fill a file."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from coe.errors import InvalidInput
from coe.project.classifiers.deployment_record import settings_digests
from coe.project.defaults import CONTEXTUAL_KEYS, TABLES, KeyPath, missing_defaults, with_value
from coe.project.file import ProjectFile, parse_settings

PROMISE = {"p99": "500 ms", "load": "100/s"}
PROJECT = {"models": {"small": "models:small", "large": "models:large"}, "data": {"file": "a.csv"}, "promise": PROMISE}

RELEASED = {
    1: {},
    2: {
        "promise.each_class": "auto",
        "promise.target_utilization": "auto",
        "monitoring": "audits",
        "extra_routers": True,
        "lazy_advice": True,
        "tokenization": "pipelined",
        "preprocessing": "fast",
        "compact_sets": True,
        "strong_students": True,
        "cross_validation": True,
        "fine_thresholds": True,
        "models.*.decoding": "greedy",
        "models.*.extract": "label",
        "service.scaling.max_replicas": None,
        "service.scaling.rent_beyond_plan": True,
        "service.slow_calls": "wait",
        "service.hung_calls": "restart",
        "service.strict_uploads": True,
        "service.strict_target": True,
        "service.strict_rounds": True,
        "service.cancellable_updates": True,
        "service.shared_pin": True,
        "service.ledger.history_days": 90,
        "service.billing.split": "work",
        "service.kubernetes.restricted": True,
    },
}
"""Projects rely on these values. After a release, add a table instead of editing one."""


def parse(**keys: Any) -> ProjectFile:
    return parse_settings(Path("coe.yaml"), PROJECT | keys, {})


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


def test_released_tables_are_frozen():
    assert {number: {row.key: row.value for row in rows} for number, rows in TABLES.items()} == RELEASED


def test_without_the_key_a_file_is_read_as_written():
    settings = parse(most_tiers=2, service={"scaling": {"node_idle_s": 300}})

    assert settings.model_fields_set == {*PROJECT, "most_tiers", "service"}
    assert not settings.service.scaling.rent_beyond_plan
    assert "defaults" not in settings.model_dump()
    assert settings_digests(parse(defaults=1)) == settings_digests(parse())


def test_the_table_equals_its_keys_written_by_hand():
    keys = PROJECT | {"service": {"scaling": True, "access": {"tokens": "tokens.yaml"}}}
    by_hand = keys
    for key, value in RELEASED[2].items():
        if not key.startswith("models"):
            by_hand = with_value(by_hand, tuple(key.split(".")), value)

    settings = parse(defaults=2, **keys)

    assert settings.model_dump() == parse(**by_hand).model_dump()
    assert written_keys(settings) == written_keys(parse(**by_hand)) | {("defaults",)}
    assert "history_days" in settings.service.ledger.model_fields_set


def test_written_keys_win_even_with_the_earlier_default():
    service = {"billing": {"split": "queries"}, "scaling": {"max_replicas": 100}}
    settings = parse(
        defaults=2, monitoring=None, lazy_advice=False, promise=PROMISE | {"each_class": None}, service=service
    )

    assert (settings.monitoring, settings.lazy_advice, settings.promise.each_class) == (None, False, None)
    assert (settings.service.billing.split, settings.service.scaling.max_replicas) == ("queries", 100)
    assert not parse(defaults=2, service={"audits": None}).asks_for_audits


@pytest.mark.parametrize("service", [{}, {"scaling": True, "audits": {}}])
def test_writing_a_default_changes_no_setting(service):
    keys = PROJECT | {"defaults": 2, "service": service}
    expected = parse(**keys)
    omitted = dict(omitted_keys(expected, keys))
    assert len(omitted) > 80

    for path, value in omitted.items():
        settings = parse(**with_value(keys, path, value))

        assert settings.model_dump() == expected.model_dump(), path
        if not ".".join(path).startswith(CONTEXTUAL_KEYS):
            assert written_keys(settings) == written_keys(expected), path
            assert settings_digests(settings) == settings_digests(expected), path


@pytest.mark.parametrize("scaling", [{}, {"node_idle_s": 60}, {"min_replicas": 2}])
def test_every_form_of_scaling_allows_standbys(scaling):
    settings = parse(defaults=2, service={"scaling": scaling}).service.scaling

    assert (settings.max_replicas, settings.rent_beyond_plan) == (None, True)


def test_the_table_turns_on_no_section():
    settings = parse(defaults=2, promise=None, service={"scaling": False})

    assert (settings.promise, settings.service.scaling, settings.monitoring) == (None, None, None)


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
    assert parse(defaults=2, service=service).extra_routers is is_allowed


@pytest.mark.parametrize(
    ("entry", "added"),
    [
        ({"transformers": "qwen", "prompt": "{item}"}, {"decoding": "greedy"}),
        ({"transformers": "qwen", "prompt": "{item}", "decoding": "likelihood"}, {}),
        ({"transformers": "bert"}, {}),
        ({"openai": "gpt-5.5"}, {"extract": "label"}),
        ({"openai": "gpt-5.5", "pattern": "(.)"}, {}),
        ({"openai": "gpt-5.5", "options": {"letters": True}}, {}),
    ],
)
def test_models_get_only_the_keys_of_their_kind(entry, added):
    assert parse(defaults=2, models={"large": entry}).models["large"] == entry | added


def test_a_gateway_gets_no_key_of_classifiers():
    keys = {"models": {"large": {"openai": "gpt-5.5"}}, "routes": {"chat": {}}}

    assert parse(defaults=2, **keys).models == keys["models"]
    assert {path[-1] for path in missing_defaults(keys, 2)} == {"cancellable_updates", "split", "restricted"}


@pytest.mark.parametrize(
    ("number", "remedy"), [(3, "upgrade coe"), *((odd, "`defaults: 2`") for odd in (0, "latest", "2", True, None, [2]))]
)
def test_an_unknown_table_is_an_error(number, remedy):
    with pytest.raises(InvalidInput, match=f"defaults.*{remedy}"):
        parse(defaults=number)
