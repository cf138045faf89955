"""Waiting for a service: as long as there is progress, with a line for it, and with an end that says what answers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from coe.errors import Unavailable
from coe.serving.cluster import service

URL = "http://127.0.0.1:8000"


class Clock:
    """A clock that only moves where somebody sleeps, a minute each time."""

    now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, _: float) -> None:
        self.now_s += 60.0


def application(status: str, **models: str) -> dict:
    """An application of Serve with a router and these models; each is HEALTHY, or has a replica that is STARTING, or none."""
    deployments = {
        f"{name}@here": {
            "status": "HEALTHY" if state == "HEALTHY" else "UPDATING",
            "replicas": [{"state": state}],
            "message": "",
        }
        for name, state in models.items()
    }
    deployments["router"] = {"status": "HEALTHY", "replicas": [{"state": "RUNNING"}]}
    return {"status": status, "message": "\x1b[31mno such file", "deployments": deployments}


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    found = Clock()
    monkeypatch.setattr(service, "time", found)
    return found


def serving(monkeypatch: pytest.MonkeyPatch, states: Iterator[dict], ready: int) -> None:
    """Have Serve report these states one after the other, and `/readyz` this HTTP status."""
    monkeypatch.setattr(service, "serve_details", lambda: {"applications": {"shop": next(states)}})
    monkeypatch.setattr(service, "statuses", lambda _: [])
    monkeypatch.setattr(service, "_response", lambda _: (ready, ""))


def test_models_that_load_for_long_are_waited_for_and_told(monkeypatch: pytest.MonkeyPatch, clock: Clock) -> None:
    def states() -> Iterator[dict]:
        for _ in range(10):
            yield application("DEPLOYING", small="HEALTHY", large="STARTING")
        yield application("RUNNING", small="HEALTHY", large="HEALTHY")

    serving(monkeypatch, states(), 200)
    told = list[str]()
    assert service.wait_until_ready("shop", URL, notify=told.append) == {"large": 600}
    assert clock.now_s == 600
    assert told == ["1 of 2 models are ready, waiting for large"] * 10


@pytest.mark.parametrize(
    ("state", "ready", "told"),
    [
        (
            application("DEPLOYING", large="NONE"),
            200,
            "0 of 1 models are ready, waiting for large \\(no progress for 240 s(.|\n)*previous version is still",
        ),
        (application("DEPLOYING", large="STARTING"), 0, "for 1860 s(.|\n)*Nothing is being served there"),
        (application("DEPLOY_FAILED"), 200, "deployed:\nno such file\nThe previous version is still serving.*: coe up"),
    ],
    ids=["no progress", "never starts", "failed"],
)
@pytest.mark.usefixtures("clock")
def test_where_it_gives_up_it_says_what_answers(
    monkeypatch: pytest.MonkeyPatch, state: dict, ready: int, told: str
) -> None:
    serving(monkeypatch, iter([state] * 100), ready)
    with pytest.raises(Unavailable, match=told):
        service.wait_until_ready("shop", URL)


def test_a_model_that_cannot_start_is_named_with_its_exception(monkeypatch: pytest.MonkeyPatch, clock: Clock) -> None:
    state = application("DEPLOY_FAILED", small="HEALTHY", large="NONE")
    broken = state["deployments"]["large@here"]
    broken.update(status="DEPLOY_FAILED", message="Traceback\n  line 3\n\x1b[31mKeyError: 'age'\x1b[0m\n")
    serving(monkeypatch, iter([state] * 9), 0)
    with pytest.raises(Unavailable, match="could not be deployed:\nlarge: KeyError: 'age'\nNothing is being served"):
        service.wait_until_ready("shop", URL)
    assert clock.now_s == 0


def test_all_replicas_are_looked_at_only_when_a_status_has_changed(
    monkeypatch: pytest.MonkeyPatch, clock: Clock
) -> None:
    states = [application("DEPLOYING", large="STARTING"), application("RUNNING", large="HEALTHY")]
    serving(monkeypatch, iter(states), 200)
    monkeypatch.setattr(service, "DETAILS_S", 3600.0)
    monkeypatch.setattr(service, "statuses", lambda _: ["DEPLOYING" if clock.now_s < 600 else "RUNNING"])
    assert service.wait_until_ready("shop", URL) == {"large": 600}
