"""Starting Ray Serve for a service."""

from __future__ import annotations

import pytest

from coe.deploy import applications
from coe.deploy.applications import start_serve
from coe.deploy.build import serve_config
from coe.errors import Unavailable
from tests.fleet_case import aws_plan


@pytest.mark.parametrize("failures", [0, 1, 2])
def test_a_proxy_that_starts_late_is_found_by_a_second_try(monkeypatch: pytest.MonkeyPatch, failures: int) -> None:
    tries = list[object]()

    def started(**options: object) -> None:
        tries.append(options["http_options"])
        if len(tries) <= failures:
            raise TimeoutError("HTTP proxies not available after 60s.")

    monkeypatch.setattr(applications, "serve_start", started)
    config = serve_config(aws_plan(), ledger_dir=None, port=8123)
    if failures == 2:
        with pytest.raises(Unavailable, match="Ray Serve failed to start: HTTP proxies not available"):
            start_serve(config)
    else:
        start_serve(config)
    assert len(tries) == min(2, failures + 1)
    assert {options.port for options in tries} == {8123}  # type: ignore[attr-defined]
