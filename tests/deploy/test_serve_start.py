"""Starting Ray Serve for a service."""

from __future__ import annotations

import pytest

from coe.deploy.build import serve_config
from coe.serving.cluster import applications
from coe.serving.cluster.applications import start_serve
from tests.support.fleet_case import aws_plan


@pytest.mark.parametrize("error", [None, TimeoutError("HTTP proxies not available after 60s.")])
def test_a_failed_start_is_diagnosed_instead_of_repeated(monkeypatch: pytest.MonkeyPatch, error) -> None:
    ports = []
    diagnosed = []

    def start(**options):
        ports.append(options["http_options"].port)
        if error is not None:
            raise error

    monkeypatch.setattr(applications.serve, "start", start)
    monkeypatch.setattr(applications, "recover_from_failed_start", diagnosed.append)
    start_serve(serve_config(aws_plan(), ledger_dir=None, port=8123))

    assert ports == [8123]
    assert diagnosed == ([] if error is None else [error])
