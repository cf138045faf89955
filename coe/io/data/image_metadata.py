"""Removes the metadata from an image file, such as its location, camera, author and thumbnail."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import suppress

from coe.io.data import jpeg
from coe.io.data.images import ORIENTATION_TAG, BadPicture, as_png, decode, orientation

_METADATA_MARKERS = frozenset({*range(0xE0, 0xF0), 0xFE})
_COLOR_HEADERS = (b"JFIF\0", b"Adobe")
_COLOR_HEADER_BYTES = 12
"""The fixed fields of the segments that determine the color space. In JFIF, the size of a thumbnail follows."""


def without_metadata(content: bytes) -> bytes:
    """Return a file that decodes to the same upright pixels, and contains nothing else.

    A JPEG file keeps its compressed data and its orientation, so that scaled decoding gives the same result too. Other
    files become PNG.

    Raises:
        BadPicture: The file cannot be decoded.
    """
    image = decode(content).image

    if content.startswith(jpeg.START):
        stripped = b"".join([jpeg.START, *(segment.to_bytes() for segment in _needed_segments(content)), jpeg.END])
        with suppress(BadPicture):
            copy = decode(stripped).image
            if copy.size == image.size and copy.tobytes() == image.tobytes():
                return stripped

    image = image.copy()
    image.info.clear()
    return as_png(image)


def _needed_segments(content: bytes) -> Iterator[jpeg.Segment]:
    if (value := orientation(content)) != 1:
        # A big-endian TIFF header, and a directory with one entry of the type SHORT.
        tiff = struct.pack(">2sHIHHHIHHI", b"MM", 42, 8, 1, ORIENTATION_TAG, 3, 1, value, 0, 0)
        yield jpeg.Segment(b"\xff\xe1", b"Exif\0\0" + tiff)

    for segment in jpeg.segments(content):
        if segment.marker[1] not in _METADATA_MARKERS:
            yield segment
        elif segment.payload.startswith(_COLOR_HEADERS):
            yield jpeg.Segment(segment.marker, segment.payload[:_COLOR_HEADER_BYTES] + b"\0\0")
