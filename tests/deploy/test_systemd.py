"""The units for machines of one's own: Ray takes their options, and a head with a Redis finds its state again."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace

import pytest
from ray.scripts.scripts import start

from coe.deploy.manifests.systemd import head_unit, worker_unit
from coe.serving.cluster.labels import SERVE_ENV
from tests.support.fleet_case import SETUP, aws_plan

PLAN = aws_plan()


def options(unit: str) -> dict[str, object]:
    """What `ray start` understands of a unit's command, for a machine of type g5.xlarge without settings of its own."""
    (command,) = re.findall("^ExecStart=(.*)$", unit, flags=re.MULTILINE)
    words = shlex.split(re.sub(r"\$\{?\w+\}?", "", command.replace("%i", "g5.xlarge")))
    assert words[0].endswith("/ray")
    assert words[1] == "start"
    return dict(start.make_context("start", words[2:]).params)


def settings(unit: str) -> dict[str, str]:
    return dict(re.findall('^Environment="([^=]+)=(.*)"$', unit, flags=re.MULTILINE))


@pytest.mark.parametrize("redis", [None, "redis.internal:6379"])
def test_ray_starts_as_the_plan_needs_it_and_starts_again(redis: str | None) -> None:
    head, worker = head_unit(PLAN, replace(SETUP, redis=redis)), worker_unit(PLAN)
    for unit in (head, worker):
        assert settings(unit).items() >= {**SERVE_ENV, "RAY_AUTH_MODE": "token"}.items()
        assert "\nRestart=always\n" in unit
        assert options(unit)["block"] is True
    assert options(head)["head"] is True
    assert options(head)["labels"] == f"coe.dev/node-type={PLAN.router.node_type}"
    assert options(worker)["labels"] == "coe.dev/node-type=g5.xlarge"
    assert options(worker)["address"] == f"HEAD:{options(head)['port']}"
    assert settings(head).get("RAY_REDIS_ADDRESS") == redis
    assert "RAY_REDIS_ADDRESS" not in settings(worker)
    assert int(settings(worker)["RAY_gcs_rpc_server_reconnect_timeout_s"]) > 600  # a head may take minutes to boot
