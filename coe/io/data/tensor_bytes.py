"""Tensors as bytes, as the Open Inference Protocol has them: numbers little-endian and in row-major order, each text after its
length in four bytes. BF16, which NumPy lacks, is the upper half of an FP32.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

DTYPES = {
    "BOOL": "?", "UINT8": "<u1", "UINT16": "<u2", "UINT32": "<u4", "UINT64": "<u8", "INT8": "<i1", "INT16": "<i2",
    "INT32": "<i4", "INT64": "<i8", "BF16": "<f4", "FP16": "<f2", "FP32": "<f4", "FP64": "<f8",
}  # fmt: skip
"""Datatype of numbers -> the type of the array that holds them."""


def is_fractional(datatype: str) -> bool:
    """True for numbers that need not be whole."""
    return datatype.startswith(("FP", "BF"))


def encoded(values: Sequence[object] | NDArray[Any], datatype: str) -> bytes:
    """The bytes of a flat tensor."""
    if datatype == "BYTES":
        texts = [str(text).encode() for text in values]
        return b"".join(struct.pack("<I", len(text)) + text for text in texts)
    numbers = np.asarray(values).astype(DTYPES[datatype])
    if datatype != "BF16":
        return numbers.tobytes()
    bits = numbers.view("<u4").astype(np.uint64)
    return ((bits + 0x7FFF + (bits >> 16 & 1)) >> 16).astype("<u2").tobytes()  # to the nearest, ties to even


def decoded(data: bytes, datatype: str) -> NDArray[Any]:
    """The values, flat. Raises `ValueError` where the bytes are no such tensor."""
    if datatype == "BYTES":
        return np.array(texts(data))
    if datatype == "BF16":
        bits: NDArray[Any] = np.frombuffer(data, dtype="<u2").astype("<u4") << 16
        return bits.view("<f4")
    return np.frombuffer(data, dtype=DTYPES[datatype])


def texts(data: bytes) -> list[str]:
    """The elements of a BYTES tensor. Raises `ValueError` where lengths and bytes do not match, or are no UTF-8."""
    return [element.decode() for element in elements(data)]


def elements(data: bytes) -> list[bytes]:
    """The elements of a BYTES tensor, not decoded. Raises `ValueError` where lengths and bytes do not match."""
    found, at = list[bytes](), 0
    while at < len(data):
        size = int.from_bytes(data[at : at + 4], "little")
        at += 4 + size
        if at > len(data):
            raise ValueError("each element must be a four-byte length followed by that many bytes")
        found.append(data[at - size : at])
    return found
