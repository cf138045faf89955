"""Pictures in requests: every protocol hands the models the same file."""

from __future__ import annotations

import base64
import io
import itertools
import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import tritonclient.http
from PIL import Image
from tritonclient.utils import serialize_byte_tensor

from coe.errors import InvalidInput
from coe.io.data import images as pictures
from coe.members.base import make_runner
from coe.serving.http.image_items import PictureReader
from coe.serving.http.predict_api import parsed_items
from coe.serving.http.v2 import tensors
from coe.serving.http.v2.messages import CLASSES
from coe.serving.http.v2.rpc import inference
from coe.types import Member, Pool

IDS = map(str, itertools.count())


def file(kind: str) -> bytes:
    written = io.BytesIO()
    pictures.decoded(pictures.made_up(0)).resize((12, 8)).save(written, kind)
    return written.getvalue()


def in_json(value: Any) -> bytes:
    return json.dumps({"items": [{"input": value}]}).encode()


def item(body: bytes, shape: tuple[int, ...] | None = None) -> np.ndarray:
    (found,) = parsed_items(body, shape or (1,), IDS, pictures=PictureReader(shape)).values()
    return found


@pytest.mark.parametrize("kind", pictures.FORMATS)
def test_every_way_to_send_a_file_gives_its_picture(kind: str) -> None:
    content, model = file(kind), tensors.ServedModel("m", "1", (1,), ("a", "b"), is_picture=True)
    text, array = base64.encodebytes(content).decode(), np.array([[content]], dtype=object)
    found = [
        item(content),
        item(in_json(text)),
        item(in_json(f"data:image/{kind.lower()};base64,{text}")),
    ]
    tensor = tritonclient.http.InferInput("input", [1, 1], "BYTES").set_data_from_numpy(array)
    body, length = tritonclient.http.InferenceServerClient.generate_request_body([tensor])
    found += tensors.parsed(body, str(length), model, IDS, 1).items.values()
    head, request = {"name": "input", "datatype": "BYTES", "shape": [1, 1]}, CLASSES["ModelInferRequest"]
    for message in (
        request(inputs=[head], raw_input_contents=[serialize_byte_tensor(array).item()]),
        request(inputs=[head | {"contents": {"bytes_contents": [content]}}]),
    ):
        found += inference(message, model, IDS, 1).items.values()
    expected = Image.open(io.BytesIO(content)).convert("RGB").tobytes()
    assert [pictures.decoded(one).tobytes() for one in np.stack(found)[:, 0]] == 6 * [expected]


def test_models_of_pixels_get_the_same_from_a_file_as_from_numbers() -> None:
    pixels = np.asarray(Image.open(io.BytesIO(file("PNG")))).transpose(2, 0, 1) / 255
    assert item(file("PNG"), (3, 8, 12)) == pytest.approx(item(in_json(pixels.tolist()), (3, 8, 12)))
    with pytest.raises(InvalidInput, match="12 x 8 pixels, but the models take 8 x 12"):
        item(file("PNG"), (3, 12, 8))


@pytest.mark.parametrize(
    "body",
    [b"", file("JPEG")[:-9], file("PNG")[:-30], file("EPS"), in_json("file:///cat.jpg"), in_json([[0.5, 0.5]])],
    ids=["empty", "half a JPEG", "half a PNG", "PostScript", "an address", "numbers"],
)
def test_what_is_no_picture_is_the_clients_mistake(body: bytes) -> None:
    with pytest.raises(InvalidInput, match="must be a JPEG, PNG or WebP file"):
        item(body)


def test_a_damaged_file_is_refused_or_abstained_on_and_never_fails_its_batch(tmp_path: Path) -> None:
    rng, batch = np.random.default_rng(0), [item(file("PNG"))]
    for content in 50 * [file(kind) for kind in pictures.FORMATS]:
        changed = bytearray(content)
        changed[rng.integers(len(changed))] = rng.integers(256)
        with suppress(InvalidInput):
            batch.append(item(bytes(changed)))
    (tmp_path / "always_a.py").write_text("def f(photos): return ['a'] * len(photos)")
    member = Member(name="m", runner="callable", model="always_a:f")
    runner = make_runner(
        member, Pool(classes=("a", "b"), input_shape=(1,), input_dtype="picture", members=(member,)), tmp_path
    )
    runner.load()
    is_answered = runner.predict(np.stack(batch)).any(axis=1)
    assert is_answered[0]
    assert not is_answered.all()
