"""Pictures in requests: a file as the whole body, in a form, in base64 within JSON, or as an element of a binary tensor."""

from __future__ import annotations

import base64
import math
import re
from dataclasses import dataclass
from typing import Any

import numpy as np

from coe.errors import InvalidInput
from coe.io.data.image_formats import FORMATS
from coe.io.data.images import BadPicture, as_pixels, as_request_item, is_picture
from coe.io.web.cross_origin import MULTIPART
from coe.serving.http import uploads
from coe.serving.http.byte_budget import MAX_REQUEST_BYTES
from coe.serving.http.protocol import JsonSchema, numbers_schema, refused, shown
from coe.types import Pool

RULE = "must be a JPEG, PNG or WebP file (or AVIF, GIF, BMP, TIFF, PPM or JPEG 2000)"
BASE64: JsonSchema = {"type": "string", "contentEncoding": "base64", "description": "An image file, such as a JPEG."}
_MANY_FILES = 32
_MANY_PIXELS = 1_000_000
_MEDIA_SUBTYPES = {"PPM": "x-portable-anymap", "JPEG2000": "jp2"}
_ASCII_IMAGE = re.compile(rb"P[1-6]\s|BM|GIF8|II\*|MM\0")
"""The beginning of an image file that may have only ASCII bytes. The base64 of an image never begins so."""
_OBJECT = re.compile(rb"\s*+.{0,3}\{", re.DOTALL)
"""The beginning of a JSON object, perhaps after a byte-order mark."""


@dataclass(frozen=True)
class PictureReader:
    """The reader of items that are pictures. Addresses of pictures are refused: the service fetches nothing for a client."""

    shape: tuple[int, ...] | None = None
    """(3, height, width) where the models take pixels; None where they take the files."""

    @classmethod
    def of(cls, pool: Pool) -> PictureReader | None:
        """The reader for a pool; None where its items are no pictures."""
        return cls() if pool.is_picture else cls(pool.input_shape) if pool.is_pixels else None

    def is_file(self, body: bytes) -> bool:
        """True for a body that is no JSON object, and so is one image or a form of images."""
        return is_picture(body[:64]) or bool(_ASCII_IMAGE.match(body)) or not _OBJECT.match(body)

    def are_many(self, body: bytes, boundary: bytes | None) -> bool:
        """Return whether a body may have so many images that reading them takes more than some milliseconds."""
        if boundary and not is_picture(body[:64]):
            count = body.count(b"--" + boundary) - 1
        else:
            count = 1 if self.is_file(body) else body.count(b"{") - 1

        pixels = 0 if self.shape is None else count * self.shape[1] * self.shape[2]
        return count > _MANY_FILES or (count > 1 and pixels > _MANY_PIXELS)

    def max_items(self, configured: int) -> int:
        """Return the most images of a request. Where the models take pixels, the router holds all of those."""
        if self.shape is None:
            return configured
        return min(configured, max(1, MAX_REQUEST_BYTES // (4 * math.prod(self.shape))))

    def file_items(self, body: bytes, boundary: bytes | None, max_items: int) -> list[np.ndarray | InvalidInput]:
        """Return the items of a body that is one file, or a form with this boundary, with an error for each bad part.

        Raises:
            InvalidInput: The body is neither an image nor a valid form.
        """
        if boundary is None or is_picture(body[:64]):
            return [self.item("body", body)]

        results: list[np.ndarray | InvalidInput] = []
        for number, content in enumerate(uploads.form_files(body, boundary, self.max_items(max_items))):
            try:
                results.append(self._file_item(f"form[{number}]", content))
            except InvalidInput as error:
                results.append(InvalidInput(error.problems))  # without the traceback, which holds the body
        return results

    def takes(self, value: Any) -> bool:
        """False for pixels as numbers, where the models take those."""
        return self.shape is None or isinstance(value, str | bytes)

    def item(self, where: str, value: Any) -> np.ndarray:
        """An item from a file's bytes, their base64 or a data URL, or a list with one of these. Raises `InvalidInput`."""
        if isinstance(value, list) and len(value) == 1:
            value = value[0]
        if isinstance(value, bytes) and value.isascii() and not _ASCII_IMAGE.match(value):
            value = value.decode()
        content = value if isinstance(value, bytes) else _from_base64(where, value)
        return self._file_item(where, content)

    def _file_item(self, where: str, content: bytes) -> np.ndarray:
        try:
            return (
                np.array([as_request_item(content)], dtype=object)
                if self.shape is None
                else as_pixels(content, self.shape)
            )
        except BadPicture as error:
            raise refused(where, RULE, str(error)) from None


def _from_base64(where: str, value: Any) -> bytes:
    rule = f"{RULE}, base64-encoded in JSON"
    if not isinstance(value, str):
        raise refused(where, rule, type(value).__name__)
    text = value.partition(",")[2] if value.startswith("data:") else value
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise refused(where, rule, shown(value[:60])) from None


def with_pictures(body: dict[str, Any], pool: Pool) -> dict[str, Any]:
    """OpenAPI's description of the body of `/predict`, with pictures where the pool takes them."""
    if PictureReader.of(pool) is not None:
        item = body["content"]["application/json"]["schema"]["properties"]["items"]["items"]["properties"]
        item["input"] = BASE64 if pool.is_picture else {"anyOf": [BASE64, numbers_schema(pool.input_shape)]}
        body["content"][MULTIPART] = {"schema": uploads.SCHEMA}
        for kind in FORMATS:
            subtype = _MEDIA_SUBTYPES.get(kind, kind.lower())
            body["content"][f"image/{subtype}"] = {"schema": {"type": "string", "format": "binary"}}
    return body
