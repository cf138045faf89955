"""The limits of a service's clients."""

from types import SimpleNamespace

import pytest

from coe.io.web.access import AccessPolicy
from coe.io.web.request_context import RequestContext
from coe.types import Access


@pytest.mark.parametrize("path", ["/metrics", "/live.json", "/report", "/plan"])
def test_a_client_over_its_budget_can_still_monitor_the_service(path):
    policy = AccessPolicy(Access(usd_per_day=1.0, requests_at_once=1), clock=lambda: 0.0)

    def status(path):
        rejection = policy.admit(path, None, RequestContext("id", "operator"))
        return 200 if rejection is None else rejection.status

    expensive = RequestContext("id", "operator")
    assert policy.admit("/predict", None, expensive) is None
    expensive.answers = SimpleNamespace(spent=[SimpleNamespace(usd=2.0)])
    policy.release(expensive)

    assert status("/predict") == 429
    assert status(path) == 200
    assert status(path) == 429, "the limit on concurrent requests still applies"
