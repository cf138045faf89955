"""A service without tokens does not take a proxy's remote clients for local ones."""

import pytest

from coe.io.web.cross_origin import web_page_rejection


@pytest.mark.parametrize(
    "headers",
    [{"forwarded": "for=203.0.113.7"}, {"x-forwarded-for": "203.0.113.7"}, {"x-forwarded-for": "127.0.0.1, 10.0.0.5"}],
)
def test_a_forwarded_request_is_rejected(headers):
    rejection = web_page_rejection("POST", {"host": "localhost:8000", **headers})

    assert rejection.status == 403
    assert "service.access" in rejection.message


@pytest.mark.parametrize("address", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_a_local_client_may_come_through_a_proxy(address):
    assert web_page_rejection("POST", {"host": "localhost:8000", "x-forwarded-for": address}) is None
