"""Tokens, rates, sizes and the access log, over HTTP and alone."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import re
import time
from pathlib import Path
from typing import Any

import httpx
import pytest
from hypothesis import given
from hypothesis import strategies as st
from starlette.types import Message

from coe.cascade.evaluate import route
from coe.cli.main import run
from coe.deploy.build import serve_config
from coe.deploy.up.load_test import drive
from coe.errors import InvalidInput, Unavailable
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.io.web.limits import CLIENTS_KEPT
from coe.io.web.rate_limiter import RateLimiter
from coe.io.web.tokens import TokenList, new_token, token_entry
from coe.serving.app import CascadeArgs
from coe.serving.http.protocol import TooLarge, TooSlow, body_within
from coe.types import Access, BearerTokens, Member
from tests.serving.web_case import NAME, TABLE, item, items, planned, served

OPEN = ("/healthz", "/readyz", "/v2/health/live", "/v2/health/ready")
CLOSED = ("/plan", "/openapi.json", "/v2", f"/v2/models/{NAME}", f"/v2/models/{NAME}/ready", "/nowhere", "/healthz/")
BODY = {"items": [{"input": item(3)}]}
V2_BODY = {"inputs": [{"name": "input", "datatype": "FP32", "shape": [1, 2, 2], "data": [item(3)]}]}


def write(path: Path, **tokens: str) -> Path:
    """A file of tokens: name -> token."""
    files.write(path, BearerTokens(tokens=tuple(token_entry(name, token) for name, token in tokens.items())))
    return path


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


# --- Tokens -----------------------------------------------------------------------------------------------------------


def test_token_is_verified_by_its_hash(tmp_path: Path) -> None:
    path = write(tmp_path / "tokens.yaml", anna="secret-a", ben="secret-b")
    assert "secret" not in path.read_text()
    known = TokenList(path)
    assert known.client_name("Bearer secret-a") == "anna"
    assert known.client_name("bearer secret-b") == "ben"


@pytest.mark.parametrize(
    "header",
    [None, "", "Bearer", "Bearer ", "Basic secret-a", "secret-a", "Bearer secret-A", "Bearer ä", "Bearer \udcff"],
)
def test_invalid_authorization_header_matches_no_client(tmp_path: Path, header: str | None) -> None:
    assert TokenList(write(tmp_path / "tokens.yaml", anna="secret-a")).client_name(header) is None


def test_hash_is_not_accepted_as_a_token(tmp_path: Path) -> None:
    digest = hashlib.sha256(b"secret-a").hexdigest()
    assert TokenList(write(tmp_path / "tokens.yaml", anna="secret-a")).client_name(f"Bearer {digest}") is None


def test_new_tokens_are_long_and_unique() -> None:
    made = {new_token() for _ in range(100)}
    assert len(made) == 100
    assert min(map(len, made)) >= 40


def test_tokens_rotate_and_a_broken_file_changes_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = write(tmp_path / "tokens.yaml", anna="old")
    known = TokenList(path)
    write(path, anna="old", newer="new")
    assert (known.client_name("Bearer old"), known.client_name("Bearer new")) == ("anna", "newer")
    write(path, newer="new")
    assert (known.client_name("Bearer old"), known.client_name("Bearer new")) == (None, "newer")
    with caplog.at_level(logging.ERROR):
        path.write_text("kind: tokens\nversion: 1\ntokens: [{name: a, sha256: short}]\n")
        assert known.client_name("Bearer new") == "newer"
        path.unlink()
        assert known.client_name("Bearer new") == "newer"
    assert [("remain valid" in r.message) for r in caplog.records] == [True, True]
    write(path, last="last")
    assert (known.client_name("Bearer new"), known.client_name("Bearer last")) == (None, "last")


def test_the_last_token_can_be_revoked(tmp_path: Path) -> None:
    path = write(tmp_path / "tokens.yaml", anna="secret-a")
    known = TokenList(path)
    assert known.client_name("Bearer secret-a") == "anna"
    write(path)
    assert "tokens: []" in path.read_text()
    assert known.client_name("Bearer secret-a") is None


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kind: tokens\nversion: 1\ntokens: [{name: a, sha256: AB}]\n", "must match"),
        ("kind: tokens\nversion: 1\ntokens: [{name: a, token: x}]\n", "is not a known key"),
        (f"kind: tokens\nversion: 1\ntokens: [{{name: a, sha256: {'0' * 64}}}]\n", "valid string"),
        (
            f"kind: tokens\nversion: 1\ntokens: [{{name: a, sha256: {'a' * 64}}}, {{name: b, sha256: {'a' * 64}}}]\n",
            "must belong to one client",
        ),
    ],
)
def test_service_does_not_start_with_an_invalid_token_file(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "tokens.yaml").write_text(text)
    with pytest.raises(InvalidInput, match=message), served(Access(tokens=str(tmp_path / "tokens.yaml"))):
        pass
    with pytest.raises(InvalidInput, match="does not exist"), served(Access(tokens=str(tmp_path / "none.yaml"))):
        pass


def test_cli_creates_valid_tokens(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "tokens.yaml"
    made = []
    for name in ("anna", "ben"):
        assert run(["token", "new", "--name", name, "--add", str(path)]) == 0
        made.append(capsys.readouterr().out.strip())
    known = TokenList(path)
    assert [known.client_name(f"Bearer {token}") for token in made] == ["anna", "ben"]
    assert not [token for token in made if token in path.read_text()]
    assert run(["token", "new", "--name", "cleo"]) == 0
    token, line = capsys.readouterr().out.splitlines()
    path.write_text(f"kind: tokens\nversion: 1\ntokens:\n{line}\n")
    assert known.client_name(f"Bearer {token}") == "cleo"
    files.read(path, BearerTokens)
    assert run(["token", "new", "--name", "two words"]) == 2
    assert "--name: " in capsys.readouterr().err


def test_only_health_checks_need_no_token(tmp_path: Path) -> None:
    path = write(tmp_path / "tokens.yaml", anna="secret-a")
    with served(Access(tokens=str(path))) as service, httpx.Client(base_url=service.url) as client:
        for open_path in OPEN:
            assert client.get(open_path).status_code == 200
        for closed in CLOSED:
            assert client.get(closed).status_code == 401, closed
        refused = client.post("/predict", json=BODY)
        assert refused.status_code == 401
        assert refused.headers["www-authenticate"] == 'Bearer realm="coe"'
        assert "bearer token" in refused.json()["error"]
        wrong = client.post("/predict", json=BODY, headers=bearer("secret-b"))
        assert (wrong.status_code, wrong.headers["www-authenticate"]) == (
            401,
            'Bearer realm="coe", error="invalid_token"',
        )
        assert client.post(f"/v2/models/{NAME}/infer", content=b"").status_code == 401
        assert service.router.asked == 0
        assert client.post("/predict", json=BODY, headers=bearer("secret-a")).status_code == 200
        write(path, ben="secret-b")
        assert client.post("/predict", json=BODY, headers=bearer("secret-a")).status_code == 401
        assert client.post("/predict", json=BODY, headers=bearer("secret-b")).status_code == 200
        assert client.get("/plan", headers=bearer("secret-b")).json()["name"] == NAME


def test_the_bench_client_takes_a_token(tmp_path: Path) -> None:
    data = DataSet(items(20), TABLE.labels[:20], TABLE.items[:20], TABLE.splits[:20])
    access = Access(tokens=str(write(tmp_path / "tokens.yaml", anna="secret-a")))
    with served(access) as service:
        known = drive(service.url, data, rate_per_s=500.0, token="secret-a")
        with pytest.raises(
            Unavailable, match="none of the 20 queries were answered: 20 with status 401 .*bearer token is required"
        ):
            drive(service.url, data, rate_per_s=500.0)
    assert [a.answer for a in known.answers] == route(planned().cascade, TABLE).answer[:20].tolist()


# --- Limits -----------------------------------------------------------------------------------------------------------


def test_limits_are_strict_arguments_of_the_deployment() -> None:
    args = CascadeArgs.model_validate({"plan": planned().model_dump(mode="json"), "access": {"max_items": 7}})
    assert args.access == Access(max_items=7)
    for wrong in ({"max_items": "7"}, {"max_items": 0}, {"max_item": 7}, {"requests_per_s": 0}, {"access_log": 1}):
        with pytest.raises(ValueError, match="validation error"):
            CascadeArgs.model_validate({"plan": planned().model_dump(mode="json"), "access": wrong})


def test_oversized_request_gets_413_without_a_model_call() -> None:
    with served(Access(max_body_bytes=300, max_items=3)) as service, httpx.Client(base_url=service.url) as client:
        four = client.post("/predict", json={"items": [{"input": item(1)}] * 4})
        assert four.status_code == 413
        assert four.json()["errors"] == [{"field": "items", "rule": "must be at most 3 items", "found": "4 items"}]
        long = client.post("/predict", content=b"x" * 301)
        assert long.status_code == 413
        assert long.json()["errors"] == [{"field": "body", "rule": "must be at most 300 bytes", "found": "301"}]
        streamed = client.post("/predict", content=iter([b"x" * 200, b"x" * 200]))  # without a Content-Length
        assert streamed.status_code == 413
        assert streamed.json()["errors"][0]["found"].startswith("at least")
        assert service.router.asked == 0
        assert client.post("/predict", json={"items": [{"input": item(1)}] * 3}).status_code == 200


def test_an_endless_body_is_not_read_to_its_end() -> None:
    taken = 0

    async def endless() -> Message:
        nonlocal taken
        taken += 1
        return {"type": "http.request", "body": b" " * 100, "more_body": True}

    with pytest.raises(TooLarge, match="must be at most 1000 bytes, got at least 1100"):
        asyncio.run(body_within(endless, None, 1000))
    assert taken == 11
    with pytest.raises(TooLarge, match="got 1001"):
        asyncio.run(body_within(endless, "1001", 1000))
    assert taken == 11


def test_slow_body_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.serving.http.protocol.BODY_S", 0.05)

    async def slow() -> Message:
        await asyncio.sleep(0.01)
        return {"type": "http.request", "body": b" ", "more_body": True}

    with pytest.raises(TooSlow, match="must arrive within 0.05 s"):
        asyncio.run(body_within(slow, "1000", 1000))


def test_rate_limited_client_gets_retry_after(tmp_path: Path) -> None:
    path = write(tmp_path / "tokens.yaml", anna="secret-a", ben="secret-b")
    access = Access(tokens=str(path), requests_per_s=0.1, burst=3)
    with served(access) as service, httpx.Client(base_url=service.url) as client:
        codes = [client.post("/predict", json=BODY, headers=bearer("secret-a")).status_code for _ in range(4)]
        assert codes == [200, 200, 200, 429]
        late = client.get(f"/v2/models/{NAME}", headers=bearer("secret-a"))
        assert late.status_code == 429
        assert 8 <= int(late.headers["retry-after"]) <= 10
        assert "rate limit exceeded for anna" in late.json()["error"]
        assert client.post("/predict", json=BODY, headers=bearer("secret-b")).status_code == 200
        assert client.get("/healthz").status_code == 200
        assert len(service.router.ids) == 4


def test_clients_are_identified_by_address_without_tokens() -> None:
    with served(Access(requests_per_s=0.1, burst=1)) as service, httpx.Client(base_url=service.url) as client:
        assert client.get("/plan").status_code == 200
        refused = client.get("/plan")
        assert (refused.status_code, refused.json()["error"].split(";")[0]) == (
            429,
            "rate limit exceeded for 127.0.0.1",
        )


@given(
    st.lists(st.floats(0, 3), min_size=1, max_size=60),
    st.floats(0.5, 10),
    st.integers(1, 5),
)
def test_token_bucket_never_exceeds_its_rate_and_burst(gaps_s: list[float], rate_per_s: float, burst: int) -> None:
    now = 0.0
    buckets = RateLimiter(rate_per_s, burst, lambda: now)
    admitted: list[float] = []
    for gap_s in gaps_s:
        now += gap_s
        wait_s = buckets.acquire("a")
        if wait_s == 0:
            admitted.append(now)
        else:
            earlier, now = now, now + wait_s + 1e-6
            assert buckets.acquire("a") == 0, (earlier, wait_s)
            admitted.append(now)
    for i, first in enumerate(admitted):
        for j in range(i, len(admitted)):
            assert j - i + 1 <= burst + rate_per_s * (admitted[j] - first) + 1e-6


def test_buckets_are_per_client_and_old_ones_are_evicted() -> None:
    now = 0.0
    buckets = RateLimiter(0.001, 1, lambda: now)
    assert buckets.acquire("a") == 0
    assert buckets.acquire("b") == 0
    assert buckets.acquire("a") == 1000
    for n in range(CLIENTS_KEPT):
        buckets.acquire(f"client-{n}")
    assert len(buckets._buckets) == CLIENTS_KEPT
    assert buckets.acquire("a") == 0


# --- Web pages ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        pytest.param({}, 200, id="a program"),
        pytest.param({"Host": "localhost:8000"}, 200, id="a tunnel"),
        pytest.param({"Origin": "http://localhost:8000", "Host": "localhost:8000"}, 200, id="a page of its own"),
        pytest.param({"Content-Type": "application/x-www-form-urlencoded"}, 200, id="curl -d"),
        pytest.param({"Origin": "https://elsewhere"}, 403, id="another page"),
        pytest.param({"Origin": "null"}, 403, id="a page in a sandbox"),
        pytest.param({"Origin": "http://localhost:3000", "Host": "localhost:8000"}, 403, id="a page at another port"),
        pytest.param({"Sec-Fetch-Site": "cross-site"}, 403, id="another page without an origin"),
        pytest.param(
            {"Host": "rebound.example:8000", "Origin": "http://rebound.example:8000"}, 403, id="DNS rebinding"
        ),
        pytest.param({"Host": "127.0.0.1.example"}, 403, id="a name that begins like an address"),
        pytest.param({"Content-Type": "text/plain"}, 415, id="a form"),
    ],
)
def test_no_web_page_spends_money_through_a_service_on_localhost(headers: dict[str, str], status: int) -> None:
    with served() as service, httpx.Client(base_url=service.url) as client:
        response = client.post("/predict", content=json.dumps(BODY), headers=headers)
        assert response.status_code == status
        assert (service.router.asked > 0) == (status == 200)
        assert not [name for name in response.headers if name.startswith("access-control")]
        asked = client.options("/predict", headers={"Origin": "https://elsewhere"})
        assert asked.status_code in (403, 405)


@pytest.mark.parametrize("headers", [{"Origin": "https://elsewhere"}, {"Sec-Fetch-Site": "cross-site"}], ids=str)
def test_no_web_page_reads_the_data_of_a_service_on_localhost(headers: dict[str, str]) -> None:
    with served() as service:
        found = {
            path: httpx.get(service.url + path, headers=headers).status_code for path in ("/plan", "/v2", "/healthz")
        }
    assert found == {"/plan": 403, "/v2": 403, "/healthz": 200}


def test_non_local_service_accepts_any_host_header(tmp_path: Path) -> None:
    elsewhere = {"Host": "coe.example", "Origin": "https://coe.example"}
    with served(Access(anyone=True)) as service:
        assert httpx.post(f"{service.url}/predict", json=BODY, headers=elsewhere).status_code == 200
    path = write(tmp_path / "tokens.yaml", anna="secret-a")
    with served(Access(tokens=str(path))) as service:
        known = elsewhere | bearer("secret-a")
        assert httpx.post(f"{service.url}/predict", json=BODY, headers=known).status_code == 200


@pytest.mark.parametrize("reach", [{"host": "0.0.0.0"}, {"host": "10.0.0.7"}, {"grpc_port": 9000}], ids=str)
def test_non_local_service_needs_tokens_unless_open_to_anyone(reach: dict[str, Any]) -> None:
    with pytest.raises(
        InvalidInput, match="anyone could send queries at your expense; set `service: {access: {tokens: FILE}}`"
    ):
        serve_config(planned(), ledger_dir=None, **reach)
    for access in (Access(tokens="tokens.yaml"), Access(anyone=True)):
        assert serve_config(planned(), ledger_dir=None, access=access, **reach)
    assert serve_config(planned(), ledger_dir=None)["http_options"]["host"] == "127.0.0.1"


def test_served_plan_omits_model_options() -> None:
    with served() as service:
        told = httpx.get(f"{service.url}/plan").json()
    assert {m["name"] for m in told["pool"]["members"]} == {m.name for m in planned().pool.members}
    assert not [m for m in told["pool"]["members"] if "options" in m]


@pytest.mark.parametrize(
    ("options", "where"),
    [
        ({"api_key": "sk-1"}, "api_key"),
        ({"extra": {"api_key": "sk-1"}}, "extra.api_key"),
        ({"extra": {"headers": [{"X-Api-Key": "sk-1"}]}}, "extra.headers[0].X-Api-Key"),
        ({"base_url": "https://me:pass@example.com/v1"}, "base_url"),
        ({"base_url": "https://example.com/v1?key=abc"}, "base_url"),
    ],
    ids=str,
)
def test_secrets_are_rejected_in_pools_and_plans(options: dict[str, Any], where: str) -> None:
    with pytest.raises(ValueError, match=f"{re.escape(where)} contains a secret, which must not be stored in a file"):
        Member(name="m", runner="openai", options=options)
    harmless = {"api_key_env": "KEY", "base_url": "https://example.com/v1?version=2", "max_tokens": 3, "token": "[CLS]"}
    assert Member(name="m", options=harmless).options == harmless


# --- The access log ---------------------------------------------------------------------------------------------------


class Lines(logging.Handler):
    """Keeps what is logged."""

    def __init__(self) -> None:
        super().__init__()
        self.told: list[dict[str, object]] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.told.append(json.loads(record.getMessage()))

    def wait_for(self, count: int) -> list[dict[str, object]]:
        """The lines, once there are so many: a line is written after its response has left."""
        deadline_s = time.monotonic() + 5
        while len(self.told) < count and time.monotonic() < deadline_s:
            time.sleep(0.005)
        return self.told


def logged() -> tuple[logging.Logger, Lines]:
    log, lines = logging.Logger("tests.access"), Lines()
    log.addHandler(lines)
    return log, lines


def test_access_log_has_one_line_per_request(tmp_path: Path) -> None:
    log, lines = logged()
    path = write(tmp_path / "tokens.yaml", anna="secret-a")
    access = Access(tokens=str(path), access_log=True)
    with served(access, log) as service, httpx.Client(base_url=service.url, headers=bearer("secret-a")) as client:
        many = {"items": [{"input": item(row)} for row in range(40)]}
        ids = {"x-request-id": "mine-1"}
        answered = client.post("/predict", json=many, headers=ids)
        tiers = [a["tier"] for a in answered.json()["answers"]]
        service.router.down = {"large"}
        degraded = client.post("/predict", json=many)
        client.post("/predict", content=b'{"a\\nb": 1}')
        client.get("/healthz", headers={"Authorization": ""})
        client.get(f"/{'x' * 5_000}", headers={"Authorization": "Bearer no"})
        first, second, third, fourth, fifth = lines.wait_for(5)
    assert answered.headers["x-request-id"] == first["request_id"] == "mine-1"
    assert (first["client"], first["method"], first["path"], first["status"]) == ("anna", "POST", "/predict", 200)
    assert (first["items"], first["degraded"]) == (40, 0)
    assert first["tiers"] == {"1": tiers.count(1), "2": tiers.count(2)}
    assert isinstance(first["seconds"], float)
    assert 0 < first["seconds"] < 10
    assert second["degraded"] == int(degraded.headers["x-coe-degraded"]) == tiers.count(2)
    assert second["request_id"] == degraded.headers["x-request-id"] != "mine-1"
    assert (third["status"], third["items"], third["tiers"]) == (422, 0, {})
    assert (fourth["status"], fourth["client"]) == (200, "127.0.0.1")
    assert (fifth["status"], fifth["client"], len(fifth["path"])) == (401, "127.0.0.1", 200)


def test_internal_error_is_a_500_without_secrets() -> None:
    log, lines = logged()
    with served(Access(access_log=True), log) as service:
        service.router.fault = RuntimeError("secret")
        for path, body in (("/predict", BODY), (f"/v2/models/{NAME}/infer", V2_BODY)):
            response = httpx.post(f"{service.url}{path}", json=body)
            assert response.status_code == 500
            assert list(response.json()) == ["error"]
            assert "secret" not in response.text
        assert [line["status"] for line in lines.wait_for(2)] == [500, 500]


def test_access_log_is_off_by_default() -> None:
    log, lines = logged()
    with served(Access(), log) as service:
        httpx.post(f"{service.url}/predict", json=BODY)
    assert lines.told == []


def test_default_access_log_writes_unchanged_lines_to_stderr(capfd: pytest.CaptureFixture[str]) -> None:
    log = logging.getLogger("coe.access")
    assert not log.handlers
    try:
        with served(Access(access_log=True)) as service:
            httpx.get(f"{service.url}/healthz")
        assert json.loads(capfd.readouterr().err.strip())["path"] == "/healthz"
    finally:
        log.handlers.clear()


def test_every_response_carries_its_id() -> None:
    with served() as service, httpx.Client(base_url=service.url) as client:
        ids = {client.get(path).headers["x-request-id"] for path in ("/healthz", "/nowhere", "/plan", "/v2")}
    assert len(ids) == 4
