"""Stale figures and tokens in a real browser, on the two pages that share that code."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from coe.io.storage import files
from coe.io.web.tokens import token_entry
from coe.types import Access, BearerTokens
from tests.gateway.tenants_case import tenants
from tests.serving.live_case import served, watch
from tests.support.browser import Look, Tab, browser
from tests.support.tunnel import tunnel_to

pytestmark = pytest.mark.system

IS_LIVE = "$('state').textContent === 'live'"
ASKS = "!$('ask').hidden"
BANNER_IN_VIEW = """(scrollTo(0, 1e6), scrollY > 0 && $('stale').getBoundingClientRect().top === 0
  && getComputedStyle($('head')).filter.includes('grayscale'))"""


class Site(NamedTuple):
    """A running server with tokens, and a text of each page that its dashboard links to."""

    url: str
    token: str
    linked: dict[str, str]


@pytest.fixture(scope="module")
def look() -> Iterator[Look]:
    with browser() as found:
        yield found


@pytest.fixture(scope="module", params=["service", "gateway"])
def site(request, tmp_path_factory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("site")
    if request.param == "gateway":
        with tenants(folder) as case:
            case.ask(case.tokens["anna"])
            yield Site(case.url, case.tokens["olga"], {"metrics": "# HELP coe_", "all figures as JSON": '"routes"'})
        return

    files.write(folder / "tokens.yaml", BearerTokens(tokens=(token_entry("anna", "secret"),)))
    linked = {
        "cost report": "Cost breakdown",
        "metrics": "# HELP coe_",
        "plan": '"placements"',
        "all figures as JSON": '"windows"',
    }
    with served(watch(up_s=90), Access(tokens=str(folder / "tokens.yaml"))) as (url, _):
        yield Site(url, "secret", linked)


def sign_in(tab: Tab, token: str) -> None:
    tab.wait(ASKS)
    tab.run(f"$('token').value = {json.dumps(token)}, $('ask').querySelector('button').click()")


def test_a_stalled_or_closed_connection_makes_the_whole_page_stale(look: Look, site: Site) -> None:
    with tunnel_to(site.url) as tunnel, look.tab(tunnel.url, width=390) as tab:
        sign_in(tab, site.token)
        assert "stale" not in tab.seen(IS_LIVE).found
        tab.run("document.body.style.minHeight = '3000px'")

        tunnel.is_flowing.clear()
        tab.run("look()")
        stalled = tab.seen(BANNER_IN_VIEW)
        assert stalled.found["stale"].startswith("Not live: no response. These figures are ")
        assert stalled.title.startswith("(stale) ")
        assert (stalled.cut_off, stalled.faint) == ((), ())

        # The request that was stalled ends the warning, so it came before that request was given up.
        request = tab.run("latestRequest")
        tunnel.is_flowing.set()
        recovered = tab.seen(f"{IS_LIVE} && latestRequest === {request}")
        assert "stale" not in recovered.found
        assert "stale" not in recovered.title

        tunnel.close()
        assert tab.seen(BANNER_IN_VIEW).found["state"].startswith("no response for ")


def test_a_refused_token_gets_a_message_and_another_try(look: Look, site: Site) -> None:
    with look.tab(site.url) as tab:
        assert "refusal" not in tab.seen(ASKS).found

        sign_in(tab, "wrong")
        assert "not accepted" in tab.seen("$('refusal').textContent").found["refusal"]

        sign_in(tab, site.token[:3] + "…")
        assert 'cannot contain "…"' in tab.seen().found["refusal"]

        tab.reload(ASKS)
        sign_in(tab, site.token)
        assert not {"ask", "refusal"} & set(tab.seen(IS_LIVE).found)


def test_every_link_leads_to_its_page_with_the_token(look: Look, site: Site) -> None:
    with look.tab(site.url) as tab:
        sign_in(tab, site.token)
        tab.wait(IS_LIVE)
        assert tab.run("[...document.querySelectorAll('footer a')].map(a => a.textContent)") == list(site.linked)

        for number, (title, text) in enumerate(site.linked.items()):
            shows_page = f"document.body.innerText.includes({json.dumps(text)})"
            tab.run(f"document.querySelectorAll('footer a')[{number}].click()")
            tab.wait(shows_page)
            tab.reload(shows_page)
            assert site.token not in tab.run("location.href")
            if title == "cost report":
                assert tab.run("getComputedStyle(document.querySelector('.cards')).display") == "grid"
                assert tab.run("document.querySelector('.track i').offsetWidth") > 0

            tab.run("history.back()")
            tab.wait(f"!location.search && {IS_LIVE}")

        assert all("401" in complaint for complaint in tab.seen().complaints)


def test_a_linked_page_is_requested_again_after_an_aborted_request(look: Look, site: Site) -> None:
    with look.tab(site.url) as tab:
        sign_in(tab, site.token)
        tab.wait(IS_LIVE)

        tab.ask("Network.enable")
        tab.ask("Network.setBlockedURLs", urls=["*/metrics"])
        tab.run("location.search = '?page=metrics'")
        tab.wait("location.search && $('state').textContent === 'no response'")

        tab.ask("Network.setBlockedURLs", urls=[])
        tab.wait(f"document.body.innerText.includes({json.dumps(site.linked['metrics'])})")
