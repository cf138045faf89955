"""Images that clients upload in forms, the option `top_k`, and the bytes that a batch of files takes."""

from __future__ import annotations

import asyncio
import base64
import io
import threading
from collections.abc import Iterator
from contextlib import suppress

import httpx
import numpy as np
import pytest
from PIL import Image

from coe.errors import InvalidInput, Problem
from coe.io.web.cross_origin import web_page_rejection
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import TooMuchWork
from coe.serving import wire
from coe.serving.active_plan import ActivePlan
from coe.serving.http import image_items
from coe.serving.http.large_bodies import LARGE_BYTES
from coe.serving.http.protocol import TooLarge
from coe.serving.http.uploads import form_files
from coe.serving.surroundings import ModelAccess
from coe.types import Access
from tests.serving.web_case import FakeRouter, Served, planned, served

MAX_ITEMS = 12
FORM_TYPE = "multipart/form-data; boundary=part"


def png(side: int) -> bytes:
    pixels = np.random.default_rng(side).integers(256, size=(side, side, 3), dtype=np.uint8)
    file = io.BytesIO()
    Image.fromarray(pixels).save(file, "PNG")
    return file.getvalue()


def form(*contents: bytes) -> bytes:
    head = b'--part\r\nContent-Disposition: form-data; name="file"\r\n\r\n'
    return b"".join(head + content + b"\r\n" for content in contents) + b"--part--\r\n"


@pytest.fixture(scope="module")
def service() -> Iterator[Served]:
    with served(Access(max_items=MAX_ITEMS), is_picture=True) as running:
        yield running


@pytest.fixture(scope="module")
def client(service: Served) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=service.url, timeout=60) as connected:
        yield connected


@pytest.mark.parametrize("is_large", [False, True])
def test_files_in_a_form_get_the_answers_that_they_get_alone(client: httpx.Client, is_large: bool) -> None:
    files = [png(side) for side in (*range(4, 12), 620 if is_large else 12)]
    assert (len(files[-1]) > LARGE_BYTES) == is_large

    alone = [client.post("/predict", content=file).json()["answers"][0]["class"] for file in files]
    together = client.post("/predict", files=[("file", ("same name.png", file)) for file in files]).json()["answers"]

    assert [answer["class"] for answer in together] == alone
    assert len(set(alone)) > 1


@pytest.mark.parametrize("side", [6, 620], ids=["small body", "large body"])
def test_a_bad_file_fails_alone_in_a_form_and_in_a_partial_request(client: httpx.Client, side: int) -> None:
    files = [b"no image", png(4), b"P6 20000 7000 255 ", png(side), png(5)[:-30]]
    body = {"items": [{"input": base64.b64encode(file).decode()} for file in files]}
    alone = [client.post("/predict?top_k=2", content=file).json()["answers"][0]["top"] for file in files[1::2]]

    for response in (
        client.post("/predict?top_k=2", files=[("file", file) for file in files]),
        client.post("/predict?top_k=2&partial=1", json=body),
    ):
        answers = response.raise_for_status().json()["answers"]
        assert [answer["top"] for answer in answers[1::2]] == alone
        assert [set(answer) for answer in answers[::2]] == 3 * [{"id", "error"}]
        assert "20000 x 7000 pixels" in answers[2]["error"]

    assert client.post("/predict", json=body).status_code == 422


@pytest.mark.parametrize(
    ("body", "content_type", "status", "message"),
    [
        pytest.param(form(b"cat.jpg"), FORM_TYPE, 422, "form[0]", id="only a text field"),
        pytest.param(form(png(4), png(5))[:-12], FORM_TYPE, 422, "closing boundary", id="truncated"),
        pytest.param(form(), FORM_TYPE, 422, "one or more files", id="empty"),
        pytest.param(form(png(4)), "multipart/form-data", 422, "boundary", id="no boundary"),
        pytest.param(form(*[png(4)] * (MAX_ITEMS + 1)), FORM_TYPE, 413, "at most 12", id="too many files"),
    ],
)
def test_invalid_form_is_rejected(
    client: httpx.Client, body: bytes, content_type: str, status: int, message: str
) -> None:
    response = client.post("/predict", content=body, headers={"Content-Type": content_type})

    assert response.status_code == status
    assert message in response.text


@pytest.mark.parametrize(
    ("headers", "status"), [({"Origin": "http://example.com"}, 403), ({"User-Agent": "Mozilla/5.0"}, 415)]
)
def test_web_pages_cannot_upload_to_localhost(headers: dict[str, str], status: int) -> None:
    request = {"content-type": FORM_TYPE} | {name.lower(): value for name, value in headers.items()}
    rejection = web_page_rejection("POST", request, accepts_uploads=True)

    assert rejection is not None
    assert rejection.status == status
    assert web_page_rejection("POST", {"content-type": FORM_TYPE}, accepts_uploads=True) is None


def test_a_forms_preamble_and_lookalike_boundaries_are_no_parts() -> None:
    contents = [b"", b"\r\n--par\r\n--partly\r\n", b"x--part"]

    assert form_files(1000 * b"\r\n" + form(*contents) + b"epilogue", b"part", MAX_ITEMS) == contents


def test_a_small_body_with_many_images_is_checked_outside_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = set()

    def as_request_item(content: bytes) -> bytes:
        threads.add(threading.current_thread().name)
        return content

    monkeypatch.setattr(image_items, "as_request_item", as_request_item)
    with served(is_picture=True) as service, httpx.Client(base_url=service.url) as client:
        for headers in ({}, {}, {"Connection": "close"}):
            response = client.post("/predict", files=100 * [("file", png(4))], headers=headers)
            assert len(response.raise_for_status().json()["answers"]) == 100

    assert service.router.direct == 2
    assert threads == {"many-images_0"}


def test_the_pixels_that_a_router_holds_for_one_request_are_limited() -> None:
    reader = image_items.PictureReader((3, 896, 896))

    with pytest.raises(TooLarge, match="at most 10"):
        reader.file_items(form(*11 * [png(4)]), b"part", 1000)


@pytest.mark.parametrize("headers", [{}, {"Connection": "close"}], ids=["direct", "asgi"])
@pytest.mark.parametrize("path", ["/predict", "/v2/models/{name}/infer"])
def test_too_much_work_gets_413(path: str, headers: dict[str, str]) -> None:
    text = base64.b64encode(png(4)).decode()
    tensor = {"name": "input", "shape": [1, 1], "datatype": "BYTES", "data": [text]}
    body = {"items": [{"input": text}]} if path == "/predict" else {"inputs": [tensor]}

    with served(is_picture=True) as service:
        service.router.fault = TooMuchWork(Problem("request", "takes too long"))
        url = service.url + path.format(name=planned(is_picture=True).name)
        response = httpx.post(url, json=body, headers=headers)

    assert (response.status_code, "takes too long" in response.text) == (413, True)


def test_damaged_forms_raise_only_invalid_input() -> None:
    rng = np.random.default_rng(0)
    for _ in range(500):
        body = bytearray(form(b"one", b"two"))
        body[rng.integers(len(body))] = rng.integers(256)
        with suppress(InvalidInput):
            assert len(form_files(bytes(body), b"part", MAX_ITEMS)) in (1, 2)


@pytest.mark.parametrize("top_k", [1, 3, 99])
def test_top_k_lists_the_largest_probabilities(client: httpx.Client, top_k: int) -> None:
    (answer,) = client.post(f"/predict?probabilities=1&top_k={top_k}", content=png(4)).json()["answers"]
    (by_header,) = client.post("/predict", content=png(4), headers={"X-Coe-Top-K": str(top_k)}).json()["answers"]

    ranked = sorted(answer["probabilities"].items(), key=lambda entry: -entry[1])
    assert [(entry["answer"], entry["probability"]) for entry in answer["top"]] == ranked[:top_k]
    assert answer["top"][0]["class"] == answer["class"]
    assert by_header["top"] == answer["top"]


@pytest.mark.parametrize("top_k", ["0", "-1", "2.5", "all", ""])
def test_top_k_must_be_a_positive_integer(client: httpx.Client, top_k: str) -> None:
    assert client.post(f"/predict?top_k={top_k}", content=png(4)).status_code == 422


def test_files_travel_unchanged_and_without_padding() -> None:
    files = [b"short", b"ends in NUL\0", bytes(range(256)) * 1000]
    sent = bytearray(b"".join(wire.message({}, np.array(files, dtype=object)[:, None])))
    assert len(sent) < sum(map(len, files)) + 100

    with pytest.raises(wire.Malformed, match="do not add up"):
        wire.taken(sent.replace(b'"files":3', b'"files":2'))

    _, batch = wire.taken(sent) or ({}, None)
    assert batch is not None
    assert batch[:, 0].tolist() == files


@pytest.mark.parametrize(("kind", "preprocessing"), [("PNG", "standard"), ("JPEG", "standard"), ("JPEG", "fast")])
def test_a_router_admits_a_parsed_file_by_its_decoding_time(kind: str, preprocessing: str) -> None:
    plan = planned(is_picture=True)
    members = tuple(member.model_copy(update={"preprocessing": preprocessing}) for member in plan.pool.members)
    pool = plan.pool.model_copy(update={"members": members})
    plan = plan.model_copy(update={"pool": pool})

    file = io.BytesIO()
    Image.new("L", (100, 100)).save(file, kind)
    items = {"a": image_items.PictureReader().item("body", file.getvalue())}

    # As for 700 megapixels, which only scaled decoding finishes within the SLO of 2 s.
    items["a"][0].decoding_s *= 70_000
    items["a"][0].fast_decoding_s *= 70_000

    async def is_admitted() -> bool:
        active = ActivePlan(plan, ModelAccess(FakeRouter(plan).call), clock=asyncio.get_running_loop().time)
        try:
            await active.predict(items, 10.0)
        except TooMuchWork:
            return False
        finally:
            await active.close()
        return True

    assert run_virtually(is_admitted()) == (preprocessing == "fast")
