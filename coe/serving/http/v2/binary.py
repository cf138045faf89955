"""The binary tensor extension of the Open Inference Protocol: JSON first, then the bytes of the tensors one after another.

The header `Inference-Header-Content-Length` has the length of the JSON.
"""

from __future__ import annotations

import numpy as np

from coe.io.data import tensor_bytes
from coe.serving.http.protocol import refused

HEADER = "Inference-Header-Content-Length"


def split(body: bytes, header: str | None) -> tuple[bytes, bytes]:
    """JSON and the binary part of a body; without the header all of it is JSON. `InvalidInput` for an impossible header."""
    if header is None:
        return body, b""
    is_count = header.isascii() and header.isdigit() and len(header) <= 19
    if not is_count or not 0 < int(header) <= len(body):
        raise refused(HEADER, f"must be a byte count from 1 to the body length, {len(body)}", header[:40])
    return body[: int(header)], body[int(header) :]


def numbers(where: str, data: bytes, datatype: str, count: int) -> np.ndarray:
    """(count,) numbers from the bytes, whose length must match."""
    try:
        found = tensor_bytes.decoded(data, datatype)
    except ValueError:  # half a number
        found = np.empty(0)
    if len(found) != count:
        size = len(tensor_bytes.encoded([0], datatype))
        raise refused(where, f"must contain {count} {datatype} values in {size * count} bytes", f"{len(data)} bytes")
    return found


def texts(where: str, data: bytes) -> list[str]:
    """The elements of a BYTES tensor. `InvalidInput` where lengths and bytes do not match, or are no UTF-8."""
    try:
        return [element.decode() for element in elements(where, data)]
    except UnicodeDecodeError as error:
        raise refused(where, "must contain UTF-8 strings", str(error)) from None


def elements(where: str, data: bytes) -> list[bytes]:
    """The elements of a BYTES tensor, not decoded. `InvalidInput` where lengths and bytes do not match."""
    try:
        return tensor_bytes.elements(data)
    except ValueError:
        raise refused(where, "must prefix each element with its length in four bytes") from None
