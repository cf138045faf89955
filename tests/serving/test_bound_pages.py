"""The pages of a bound cascade, as the user's ingress asks for them."""

import asyncio
import json
import logging
import pickle

import pytest
from starlette.datastructures import Headers

from coe.io.storage import files
from coe.io.web.tokens import token_entry
from coe.serving.http.bound_pages import PAGES, fetch_page
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.types import Access, BearerTokens
from tests.serving.live_case import watch


@pytest.fixture
def get(tmp_path):
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("anna", "secret"),)))
    totals = watch(up_s=9)
    service = Service(
        totals.running.plan, Access(tokens=str(tmp_path / "tokens.yaml")), None, lambda: True, list, totals
    )
    api = application(service, log=logging.getLogger("tests.live"))

    def get(page, query="", token="secret"):
        headers = pickle.loads(pickle.dumps(Headers({"Authorization": f"Bearer {token}", "Cookie": "é"})))
        return pickle.loads(pickle.dumps(asyncio.run(fetch_page(api, page, query, headers))))

    return get


def test_every_page_is_served_and_the_figures_need_the_token(get):
    assert {get(page).status_code for page in PAGES} == {200}
    assert {page for page in PAGES if get(page, token="é").status_code == 200} == {"", "healthz", "readyz"}


def test_queries_and_headers_pass_through(get):
    assert get("report", "format=html").headers["content-type"].startswith("text/html")
    assert "default-src" in get("").headers["content-security-policy"]
    assert json.loads(get("plan").body)["name"] == watch(up_s=9).running.plan.name


def test_without_tokens_the_pages_are_served_under_the_host_of_the_ingress():
    totals = watch(up_s=9)
    api = application(Service(totals.running.plan, Access(), None, lambda: True, list, totals))

    assert asyncio.run(fetch_page(api, "live.json", "", {"host": "shop.example"})).status_code == 200


@pytest.mark.parametrize("page", ["predict", "../predict", "openapi.json", "/example.org"])
def test_no_other_route_is_reachable(get, page):
    assert get(page).status_code == 404
