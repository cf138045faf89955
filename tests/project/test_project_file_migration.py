"""The migration of `coe.yaml`: the user's file, a release's copy, and the digests in deployment records."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from coe.deploy.services.deployment_record import DeploymentRecord, has_current_settings
from coe.errors import InvalidInput
from coe.io.storage.migrations.project_file import FILE_VERSION, RETIRED_KEYS
from coe.project.file import ProjectFile, ServiceSettings, read_kept_settings, read_settings
from tests.project.test_defaults import PROJECT, PROMISE, with_value

RECORDED = yaml.safe_load((Path(__file__).parents[1] / "stored/0.11.0/setting-digests.yaml").read_text())
SWITCHES = [path for path in RETIRED_KEYS if path != ("defaults",)]
OPEN_SERVICE = {"service": {"access": {"anyone": True}}}
GATEWAY = {"models": {"large": {"openai": "gpt-5.5"}}, "routes": {"chat": {}}}


@pytest.fixture
def write(tmp_path):
    def write(keys):
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(keys, sort_keys=False))
        return tmp_path / "coe.yaml"

    return write


def earlier_value(path):
    return "inline" if path == ("tokenization",) else False


def merged(keys, added):
    for name, value in added.items():
        keys = keys | {name: merged(keys.get(name, {}), value) if isinstance(value, dict) else value}
    return keys


def test_no_retired_key_is_a_field():
    fields = {(name,) for name in ProjectFile.model_fields} | {("service", key) for key in ServiceSettings.model_fields}

    assert len(SWITCHES) == 12
    assert fields.isdisjoint(RETIRED_KEYS)


@pytest.mark.parametrize("project", [PROJECT, PROJECT | OPEN_SERVICE, GATEWAY])
def test_keys_that_ask_for_the_only_behavior_are_dropped(write, project):
    keys = project
    for path, value in RETIRED_KEYS.items():
        keys = with_value(keys, path, value)

    settings = read_settings(write(keys))

    expected = read_settings(write(project))
    assert (settings, settings.model_fields_set) == (expected, expected.model_fields_set)


@pytest.mark.parametrize("path", SWITCHES, ids=".".join)
def test_another_value_is_an_error_with_its_line(write, path):
    file = write(with_value(PROJECT | OPEN_SERVICE, path, earlier_value(path)))
    line = next(n for n, text in enumerate(file.read_text().splitlines(), 1) if f"{path[-1]}:" in text)

    with pytest.raises(InvalidInput, match=rf"coe.yaml:{line}: {'.'.join(path)}: is retired.*got \w+; remove it"):
        read_settings(file)


def test_a_local_service_never_had_extra_routers(write):
    assert not read_settings(write(PROJECT | {"extra_routers": False})).allows_extra_routers


@pytest.mark.parametrize("value", [0, 3, "2", 2.5, None, [2]])
def test_no_other_table_exists(write, value):
    with pytest.raises(InvalidInput, match=r"defaults: is retired.*; remove it$"):
        read_settings(write(PROJECT | {"defaults": value}))


@pytest.mark.parametrize("project", [PROJECT, PROJECT | {"service": {"scaling": {"min_replicas": 2}}}, GATEWAY])
def test_the_remedy_for_the_first_table_gives_its_values_when_copied(write, project):
    with pytest.raises(InvalidInput, match="defaults: is retired") as error:
        read_settings(write(project | {"defaults": 1}))
    proposed = yaml.safe_load(str(error.value).partition("sections:\n")[2])

    settings = read_settings(write(merged(project, proposed)))

    assert settings == read_kept_settings(write(project), version=1)
    assert (settings.service.billing.split, settings.service.kubernetes.restricted) == ("queries", False)


def test_a_route_keeps_the_earlier_name_of_watch_only(write):
    settings = read_settings(
        write(GATEWAY | {"routes": {"chat": {"confirm": True, "tasks": {"tag": {"confirm": False}}}}})
    )

    assert settings.routes == {"chat": {"watch_only": True, "tasks": {"tag": {"watch_only": False}}}}


def test_a_kept_copy_has_the_values_that_it_was_deployed_with(write):
    keys = PROJECT | {"defaults": 1, "preprocessing": "fast"}
    for path in SWITCHES:
        keys = with_value(keys, path, earlier_value(path))

    kept = read_kept_settings(write(keys), version=1)

    assert (kept.promise.each_class, kept.promise.target_utilization, kept.monitoring) == (None, 0.6, None)
    assert (kept.service.slow_calls, kept.service.hung_calls, kept.preprocessing) == ("abandon", "warn", "fast")


@pytest.mark.parametrize(
    ("line", "version", "earlier"),
    [({"defaults": 2}, 1, {"long_texts": "truncate", "service": {"degraded": "answer"}}), ({}, FILE_VERSION, {})],
)
def test_a_later_copy_has_the_defaults_of_its_release(write, line, version, earlier):
    keys = PROJECT | {"service": {"scaling": {}}}

    assert read_kept_settings(write(keys | line), version) == read_settings(write(merged(keys, earlier)))


@pytest.mark.parametrize(
    ("scaling", "load", "limits"),
    [
        ({}, "9/s", (100, False)),
        ({"min_replicas": 120}, 9, (120, False)),
        ({"min_replicas": 2}, {"mean": "3/s", "peak": "9/s"}, (None, False)),
        ({"min_replicas": 2}, "week.csv", (None, False)),
        (True, "9/s", (None, True)),
        ({"min_replicas": 0}, "9/s", (None, True)),
        ({"min_replicas": {"large": 2}}, "9/s", (None, True)),
        ({"max_cost": "3x"}, "9/s", (None, True)),
        ({"max_replicas": 7}, "9/s", (7, True)),
    ],
)
def test_a_kept_copy_keeps_its_limits_on_autoscaling(write, scaling, load, limits):
    keys = PROJECT | {"promise": PROMISE | {"load": load}, "service": {"scaling": scaling}}

    kept = read_kept_settings(write(keys), version=1).service.scaling

    assert (kept.max_replicas, kept.rent_beyond_plan) == limits


def is_current(digests, path):
    project = SimpleNamespace(folder=path.parent, file=read_settings(path))
    return has_current_settings(DeploymentRecord.model_construct(settings=digests), project)


@pytest.mark.parametrize("name", [name for name in RECORDED if name != "no line, earlier ceiling"])
def test_a_record_is_current_until_the_file_is_edited(write, name):
    keys, digests = RECORDED[name]["file"], RECORDED[name]["digests"]

    assert is_current(digests, write(keys))
    assert is_current(digests, write({key: value for key, value in keys.items() if (key,) not in RETIRED_KEYS}))

    assert not is_current(digests, write(with_value(keys, ("promise", "each_class"), "within 5 points")))
    assert not is_current(digests, write(keys | {"monitoring": None}))
    assert not is_current(digests, write(keys | {"preprocessing": "standard"}))
    assert not is_current(digests, write(with_value(keys, ("service", "scaling", "max_routers"), 3)))


def test_a_record_with_the_earlier_ceiling_needs_it_written(write):
    keys, digests = RECORDED["no line, earlier ceiling"].values()
    ceiling = {"service": {"scaling": {"max_replicas": 100, "rent_beyond_plan": False}}}

    assert not is_current(digests, write(keys))
    assert is_current(digests, write(merged(keys, ceiling)))
