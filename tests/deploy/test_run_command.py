"""The name, route prefix and proxy that `serve run` gives a project beside other applications."""

from __future__ import annotations

from itertools import islice

import pytest
import watchfiles

from coe.deploy.blueprint import Blueprint
from coe.deploy.http_proxy import HttpProxy
from coe.deploy.run_command import ForegroundApplication, RunCommand, mount_for_command
from coe.errors import InvalidInput, Unavailable
from coe.serving.app import CascadeArgs
from coe.serving.cluster.applications import Served
from coe.types import Access
from tests.support.fleet_case import aws_plan

OURS = {"name": "shop"}
MAX_POLLS = 500
"""Ends a watcher that has missed a change."""


def mount(running, application="shop", *, flags=None, replace=False, **project):
    plan = aws_plan().model_copy(update={"name": project.get("name", "shop")})
    blueprint = Blueprint(CascadeArgs(plan=plan), places=None, **project)
    command = RunCommand("coe.serve:app", ("project=my shop",), **(flags or {}))
    name = command.name or blueprint.name or application
    is_update = name in running and running[name].plan == OURS
    chosen = mount_for_command(command, blueprint, running, name, is_update=is_update, replace=replace)
    return chosen.name, chosen.route_prefix, chosen.replaced


@pytest.mark.parametrize(
    ("running", "expected"),
    [
        pytest.param({}, ("default", "/", ()), id="alone"),
        pytest.param({"hello": Served("/")}, ("default", "/shop", ()), id="only the root is taken"),
        pytest.param({"default": Served("/hello")}, ("shop", "/", ()), id="the default name is taken"),
        pytest.param({"default": Served("/")}, ("shop", "/shop", ()), id="the root is taken"),
        pytest.param({"shop": Served("/shop", OURS)}, ("shop", "/shop", ()), id="an update keeps its route"),
        pytest.param({"default": Served("/", OURS)}, ("default", "/", ()), id="an update keeps the default name"),
    ],
)
def test_a_project_without_settings_takes_a_free_route(running, expected):
    assert mount(running, expected[0]) == expected


def test_flags_override_the_project():
    assert mount({}, name="tickets", route_prefix="/t") == ("tickets", "/t", ())
    assert mount({}, flags={"name": "a", "route_prefix": "/a"}, name="tickets", route_prefix="/t") == ("a", "/a", ())


def test_a_taken_name_and_route_are_refused_unless_replacing_is_allowed():
    running = {"default": Served("/"), "shop": Served("/shop-2"), "hello": Served("/t")}
    with pytest.raises(Unavailable) as refusal:
        mount(running, route_prefix="/t")

    assert "serve run coe.serve:app 'project=my shop' --name shop-2 --route-prefix /shop-2-2\n" in str(refusal.value)
    assert mount(running, flags={"name": "shop-2", "route_prefix": "/shop-2-2"}, route_prefix="/t")[2] == ()
    assert mount(running, replace=True, route_prefix="/t") == ("shop", "/t", ("shop", "hello"))


def test_an_invalid_route_is_refused():
    with pytest.raises(InvalidInput, match="--route-prefix /shop"):
        mount({}, flags={"route_prefix": "shop"})


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.1"])
def test_a_proxy_that_other_machines_reach_requires_tokens(host):
    with pytest.raises(InvalidInput, match="anyone could send queries"):
        HttpProxy(host, 8000).check_access(Access())

    HttpProxy(host, 8000).check_access(Access(tokens="tokens.yaml"))
    HttpProxy(host, 8000, location="Disabled").check_access(Access())


def test_reload_deploys_an_edit_during_the_first_deployment_and_survives_an_error(tmp_path, monkeypatch):
    watch = watchfiles.watch
    monkeypatch.setattr(watchfiles, "watch", lambda *paths, **options: islice(watch(*paths, **options), MAX_POLLS))
    outcomes = [None, ValueError("unfinished edit"), KeyboardInterrupt()]
    log = []

    def deploy():
        (tmp_path / "coe.yaml").write_text(f"name: shop-{len(outcomes)}")
        if error := outcomes.pop(0):
            raise error

    with pytest.raises(KeyboardInterrupt):
        ForegroundApplication(RunCommand("coe.serve:app", reload_folder=str(tmp_path)), log.append).run(deploy)
    assert log == ["Error: unfinished edit"]
