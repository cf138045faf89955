"""The gateway's live page in a real browser: with nothing, something and much to show, and what a person does on it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from coe.gateway.routes.proof import Status
from coe.types.billing import DAY_S
from tests.gateway.gateway_case import DEAR_USD, Case, served, wait_until
from tests.gateway.tenants_case import tenants
from tests.support.browser import Look, Seen, browser

pytestmark = pytest.mark.system

POEM = {"messages": [{"role": "user", "content": "Write a <b>poem</b>: 7"}]}
SHOWS = "view !== null && view.total.requests > 0"
ON_SCREEN = f"""{SHOWS} && [...document.querySelectorAll('h1, #todo .main')].length === 2
  && [...document.querySelectorAll('h1, #todo .main')].every(node => node.getBoundingClientRect().bottom < innerHeight)"""
"""True where the headline and the first button can be seen without scrolling."""
AGREES = """view !== null && (document.querySelector("#todo .main")?.click(),
  view.routes[0].tasks.every(task => task.status === "saving"))"""
"""A person who presses the first button."""
PRESSES_FOR_7 = """(() => {
  const press = key => document.dispatchEvent(new KeyboardEvent("keydown", {key}));
  const better = [...document.querySelectorAll("#judge figure")].findIndex(reply => reply.textContent.includes("7"));
  if (better >= 0 && !window.hasErred) { window.hasErred = true; press(better ? "1" : "3"); press("u"); }
  if (better >= 0) press(better ? "3" : "1");
  return better < 0 && document.querySelector("#judge h1")?.textContent.startsWith("Review complete");
})()"""
"""A person who prefers the reply with a 7, on whichever side it stands. The first key is wrong, and is taken back."""
READS_ON = """view !== null && (window.before ??= (() => {
    document.querySelector(".kinds a").focus();
    getSelection().selectAllChildren(document.querySelector("#kinds h2"));
    const body = JSON.stringify({model: "gpt-4o", messages: [{role: "user", content: "Hi"}]});
    fetch("v1/chat/completions", {method: "POST", headers: {"Content-Type": "application/json"}, body});
    return {requests: view.total.requests};
  })(), view.total.requests > before.requests && document.activeElement === document.querySelector(".kinds a")
    && getSelection().toString() === "Tasks")"""
"""A person who has selected a text, and holds a row with the keyboard, while a request changes the figures."""
LOSES = f"""{SHOWS} && (window.lost ??= (window.fetch = () => Promise.reject(new TypeError("Failed to fetch")), true),
  document.getElementById("state").className === "lost")"""
"""A page whose gateway no longer answers."""


@pytest.fixture(scope="module")
def look() -> Iterator[Look]:
    """A headless browser."""
    with browser() as found:
        yield found


def is_whole(seen: Seen) -> bool:
    """True where nothing is cut off, too faint to read or an error."""
    return (seen.cut_off, seen.faint, seen.complaints) == ((), (), ())


def set_status(case: Case, status: Status) -> None:
    """Give every task a status, as if its evidence allowed that."""
    for proof in case.route.state.proofs.values():
        proof.status = status


def test_before_the_first_request_it_gives_the_address(look: Look) -> None:
    with served() as case:
        seen = look(case.url, width=390, dark=True, until="view !== null")
    assert is_whole(seen)
    assert f"{case.url}/v1" in seen.found["money"]
    assert "gpt-4o" in seen.found["money"]
    assert not {"kinds", "todo"} & set(seen.found)


def test_a_newcomer_sees_what_is_saved_and_what_waits_without_scrolling(look: Look) -> None:
    """Two requests are watched, for 240 millionths of a dollar each, and cheap models answer four for 40 instead of 200."""
    with served(watch_only=True) as case:
        for status, requests in (("watching", 2), ("saving", 4), ("proved", 0)):
            set_status(case, status)  # type: ignore[arg-type]
            for _ in range(requests):
                case.ask()
            case.settle()
        for width, dark in ((1440, False), (390, False), (1440, True), (390, True)):
            seen = look(case.url, width=width, dark=dark, until=ON_SCREEN)
            assert is_whole(seen)
            assert seen.title == "(1) coe gateway"
            assert seen.found["head"].startswith("$0.000560 saved in ")
            assert ": $0.000640 instead of $0.00120 (47%)." in seen.found["head"]
            assert "Enable cheap models" in seen.found["todo"]
        look(case.url, until=AGREES)
        assert [proof.status for proof in case.route.state.proofs.values()] == ["saving"]


def test_a_loss_is_not_shaded_as_a_saving_and_each_percentage_says_what_it_is(look: Look) -> None:
    """The lines cross in the middle of the second half, at three quarters of the width."""
    shaded = f"""{SHOWS} && (view.course = [[0, 0, 0], [60, 3, 2], [120, 4, 5]], show(), (() => {{
      const [lost, saved] = ["lost", "saved"].map(kind => document.querySelector("path." + kind).getBBox());
      const crossing = .75 * document.querySelector("#money svg").clientWidth;
      return lost.x < 2 && Math.abs(lost.x + lost.width - crossing) < 2 && Math.abs(saved.x - crossing) < 2;
    }})())"""
    with served() as case:
        for status, requests in (("watching", 2), ("saving", 4)):
            set_status(case, status)  # type: ignore[arg-type]
            for _ in range(requests):
                case.ask()
            case.settle()
        seen = look(case.url, width=1200, until=shaded)
    assert "(47%)" in seen.found["head"]
    assert "$0.000560 53% model comparisons $0.0000800 total $0.000640 47%" in seen.found["money"]
    assert "Only the total includes the cost of model comparisons" in seen.found["money"]
    assert "Current savings are measured on a task's recent requests" in seen.found["kinds"]


def test_pairs_are_judged_blind_with_one_key_each_and_the_latest_can_be_taken_back(look: Look) -> None:
    with served(judge="person") as case:
        case.provider.answers |= {"a": "The answer is 7.", "b": "The answer is 7."}
        for _ in range(3):
            case.ask()
        case.settle()
        assert "3 reply pairs need review." in look(case.url, until=SHOWS).found["todo"]
        for width in (1440, 390):
            seen = look(f"{case.url}/?view=judge", width=width, dark=width == 390, until="pairs.length === 3")
            assert is_whole(seen)
            assert "17+25?" in seen.found["judge"]
            assert not {"money", "kinds"} & set(seen.found)
        look(f"{case.url}/?view=judge", until=PRESSES_FOR_7)
        wait_until(lambda: not case.route.state.unjudged)
        (proof,) = case.route.state.proofs.values()
        assert (proof.tallies[0].worse, proof.head_to_head["a"].better) == (0, 3)


def test_much_fits_every_width_and_names_from_outside_stay_text(look: Look) -> None:
    with served() as case:
        for _ in range(12):
            case.ask(extra_headers={"x-coe-team": "recommendation_engine_of_the_european_shops"})
        case.provider.answers["gpt-4o"] = "The sea is wide, and the sky above it is wider still. " * 4
        for _ in range(12):
            case.ask(**POEM)
        case.settle()
        bill, now_s = case.route.state.bill, time.time()
        for number in range(30):
            at_s = now_s - min(60 * number, now_s % DAY_S)  # yesterday may be in another month
            bill.add_forwarded(DEAR_USD, at_s, client=f"shop · <i>team</i> {number}")
            bill.add_forwarded(DEAR_USD, at_s, client="مبيعات")
        for width in (1440, 390):
            seen = look(case.url, width=width, until=SHOWS)
            assert is_whole(seen)
            assert "all 33" in seen.found["money"]
            for text in ("The answer is a number", "the replies are free text", "Write a <b>poem</b>"):
                assert text in seen.found["kinds"]
        everybody = look(f"{case.url}/?teams=all", until=SHOWS).found["money"]
        assert all(f"<i>team</i> {number}" in everybody for number in range(30))


def test_a_link_shows_what_its_sender_saw_and_updates_take_nothing_away(look: Look) -> None:
    with served() as case:
        for _ in range(12):
            case.ask()
        case.settle()
        case.route.state.bill.add_forwarded(7.0, 0.0, client="anna")
        old = look(f"{case.url}/?month=1970-01", until=SHOWS)
        assert "in January: $7.00 paid" in old.found["head"]
        opens = f"{SHOWS} && (document.querySelector('.kinds a').click(), location.search)"
        assert "upper confidence bound" in look(case.url, until=opens).found["kinds"]
        assert is_whole(look(case.url, until=READS_ON))
        lost = look(case.url, until=LOSES)
    assert lost.found["state"].startswith("no response for ")
    assert "The answer is a number" in lost.found["kinds"], "the latest figures stay"


def test_a_team_sees_its_own_bill_and_no_button_of_operators(look: Look, tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        for _ in range(3):
            case.ask(case.tokens["anna"])
        case.settle()
        for proof in case.gateway.service.routes["gpt-4o"].state.proofs.values():
            proof.status = "proved"
        signs_in = f"view !== null || (token || (token = '{case.tokens['anna']}', look()), false)"
        seen = look(case.url, until=signs_in)
    assert (seen.cut_off, seen.faint) == ((), ())
    assert "for 3 requests from anna in " in seen.found["head"]
    assert "todo" not in seen.found
