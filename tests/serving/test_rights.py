"""Every route, as every kind of client: docs/operation/security.md says who may do what, and the services do that.

The routes come from the services themselves, so one that the page does not name fails here.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
import tritonclient.grpc as triton
from fastapi.routing import APIRoute
from tritonclient.utils import InferenceServerException

from coe.gateway.access.permissions import MODELS, PAGES
from coe.io.storage import files
from coe.io.web.tokens import token_entry
from coe.serving.http.protocol import Service
from coe.serving.http.v2.messages import METHODS
from coe.serving.http.web import application
from coe.types import Access, BearerTokens
from tests.gateway.tenants_case import STRANGERS, Tenants, tenants
from tests.serving import grpc_case, live_case
from tests.serving.web_case import NAME, items

Rights = dict[str, str]
"""Kind of client -> what it may do."""
REFUSED = (401, 403)
PAGE = Path(__file__).parent.parent.parent / "docs/operation/security.md"
ROUTE = re.compile(r"`((?:GET|POST|DELETE) /\S*|[A-Z][A-Za-z]+)`")


def table(first: str) -> dict[str, Rights]:
    """The rights in the table whose first route is this one, by route."""
    found: dict[str, Rights] = {}
    kinds: list[str] = []
    for line in PAGE.read_text(encoding="utf-8").splitlines():
        cells = [cell.strip() for cell in line.strip("|").split(" | ")]
        if cells[0].strip() == "route":
            kinds, found = cells[1:], {} if first not in found else found
        elif line.startswith("|") and kinds:
            found |= {route: dict(zip(kinds, cells[1:], strict=True)) for route in ROUTE.findall(cells[0])}
        elif first in found:
            return found
        elif not line:
            kinds = []
    raise AssertionError(f"no table with {first}")


GATEWAY, CLASSIFIERS = table("GET /models"), table("POST /predict")


def test_the_page_names_every_route_of_the_gateway(tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        assert case.gateway._page.routes.keys() == PAGES.keys()
    assert PAGES.keys() | MODELS.keys() <= GATEWAY.keys()
    for route, least in (PAGES | MODELS).items():
        allowed = [kind for kind, right in GATEWAY[route].items() if right != "–"]
        first = {"nothing": "anonymous", "key": "own key", "team": "team", "operator": "operator"}[least]
        assert first in allowed, route


@pytest.fixture(scope="module")
def case(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenants]:
    with tenants(tmp_path_factory.mktemp("rights")) as running:
        yield running


@pytest.mark.parametrize("route", GATEWAY)
def test_a_route_of_the_gateway_as_every_kind_of_client(case: Tenants, route: str) -> None:
    rights, (method, path) = GATEWAY[route], route.replace("{name}", "x-1").split()
    keys = {"own key": STRANGERS, "team": case.tokens["anna"], "operator": case.tokens["olga"]}
    nobody = {"anonymous": None, "unknown": "sk-unknown", "revoked": case.tokens["revoked"]}
    for prefix in ("", "/v1"):
        case.settle()
        before = len(case.paid)
        for kind, key in nobody.items():
            status = case.ask(key, method, prefix + path).status_code
            assert (status in REFUSED) == (rights["anonymous"] == "–"), (kind, status)
        for kind, key in keys.items():
            status = case.ask(key, method, prefix + path).status_code
            assert (status in REFUSED) == (rights[kind] == "–"), (kind, status)
            if kind == "own key":
                case.settle()
                assert len(case.paid) == before, "somebody without a token costs nothing"


def routes_of_the_classifying_service() -> set[str]:
    """Each method and path, those with a version left out."""
    seen = live_case.watch(up_s=1)
    api = application(Service(seen.running.plan, Access(), None, lambda: True, list, seen))  # type: ignore[arg-type]
    found = {(method, r.path) for r in api.routes if isinstance(r, APIRoute) for method in r.methods}
    return {f"{method} {re.sub('/versions/{version}|:path', '', path)}" for method, path in found} | {
        "GET /openapi.json"
    }


def test_the_page_names_every_route_of_the_classifying_service() -> None:
    assert routes_of_the_classifying_service() | set(METHODS) == CLASSIFIERS.keys()


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Access:
    """Access with the tokens of anna, a team, and olga, an operator."""
    path = tmp_path_factory.mktemp("tokens") / "tokens.yaml"
    entries = token_entry("anna", "token-of-anna"), token_entry("olga", "token-of-olga", "operator")
    files.write(path, BearerTokens(tokens=entries))
    return Access(tokens=str(path))


KEYS = {"anonymous": None, "unknown": "coe_revoked", "team": "token-of-anna", "operator": "token-of-olga"}


@pytest.mark.slow
def test_every_route_of_the_classifying_service_as_every_kind_of_client(guarded: Access) -> None:
    with live_case.served(live_case.watch(up_s=1), guarded) as (url, _):
        for route in sorted(routes_of_the_classifying_service()):
            method, path = route.replace("{name}", "tiny").split()
            for kind, key in KEYS.items():
                headers = {} if key is None else {"authorization": f"Bearer {key}"}
                status = httpx.request(method, url + path, headers=headers).status_code
                right = CLASSIFIERS[route][kind if kind != "unknown" else "anonymous"]
                assert (status in REFUSED) == (right == "–"), (route, kind, status)


def test_every_method_over_grpc_as_every_kind_of_client(guarded: Access) -> None:
    tensor = triton.InferInput("input", [1, 2, 2], "FP32")
    tensor.set_data_from_numpy(items(1))
    with grpc_case.served(guarded) as service, triton.InferenceServerClient(service.address) as client:
        ask = {
            "ServerLive": client.is_server_live,
            "ServerReady": client.is_server_ready,
            "ServerMetadata": client.get_server_metadata,
            "ModelReady": lambda headers: client.is_model_ready(NAME, headers=headers),
            "ModelMetadata": lambda headers: client.get_model_metadata(NAME, headers=headers),
            "ModelInfer": lambda headers: client.infer(NAME, [tensor], headers=headers),
        }
        assert ask.keys() == set(METHODS)
        for method, send in ask.items():
            for kind, key in KEYS.items():
                refused = False
                try:
                    send(headers={} if key is None else {"authorization": f"Bearer {key}"})
                except InferenceServerException as error:
                    refused = "UNAUTHENTICATED" in str(error.status())
                right = CLASSIFIERS[method][kind if kind != "unknown" else "anonymous"]
                assert refused == (right == "–"), (method, kind)
