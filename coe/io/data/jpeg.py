"""The structure of a JPEG file: its segments, its scans and its end marker."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from itertools import islice
from typing import Any, NamedTuple

START = b"\xff\xd8"
END = b"\xff\xd9"
START_OF_SCAN = b"\xff\xda"

_MARKER = re.compile(rb"\xff[^\x00\x01\xd0-\xd8\xff]")
"""The marker of a segment, or the end marker. Compressed data has neither."""
_COEFFICIENTS = 64
_MAX_SEGMENTS = 2000


class Segment(NamedTuple):
    """A segment's marker, its fields, and the compressed data that follows if it begins a scan."""

    marker: bytes
    payload: bytes
    data: bytes = b""

    def to_bytes(self) -> bytes:
        """Return the segment as it is in a file."""
        return self.marker + (len(self.payload) + 2).to_bytes(2) + self.payload + self.data


def segments(content: bytes) -> Iterator[Segment]:
    """Yield the segments before the first end marker. Phones append further images and videos to that."""
    marker = _MARKER.search(content)
    while marker is not None and marker[0] != END:
        payload_start = marker.end() + 2
        payload_end = marker.end() + int.from_bytes(content[marker.end() : payload_start])
        following = _MARKER.search(content, payload_end)

        data = content[payload_end : following.start() if following else None] if marker[0] == START_OF_SCAN else b""
        yield Segment(marker[0], content[payload_start:payload_end], data)
        marker = following


def has_all_scans(content: bytes, channels: int) -> bool:
    """Return whether the headers of the scans cover the last bit of every coefficient of every channel."""
    finished: set[tuple[int, int]] = set()
    for marker, payload, _ in islice(segments(content), _MAX_SEGMENTS):
        if marker != START_OF_SCAN or len(payload) < 6 or len(payload) != 4 + 2 * payload[0]:
            continue

        first, last, bits = payload[-3:]
        if bits & 0x0F == 0:
            coefficients = range(first, min(last + 1, _COEFFICIENTS))
            finished.update((channel, index) for channel in payload[1:-3:2][:channels] for index in coefficients)
    return len(finished) == channels * _COEFFICIENTS


def has_one_scan(jpeg: Any, content: bytes) -> bool:
    """Return whether an unloaded Pillow image is sequential, and the header of its first scan lists all channels."""
    header_bytes = 8 + 2 * jpeg.layers
    is_progressive = jpeg.info.get("progressive")
    return not is_progressive and content.startswith(START_OF_SCAN, _header_end(jpeg, content) - header_bytes)


def count_scans(jpeg: Any, content: bytes) -> int:
    """Return the number of passes that a decoder makes over an unloaded Pillow image."""
    if has_one_scan(jpeg, content):
        return 1

    walked = list(islice(segments(content), _MAX_SEGMENTS))
    if len(walked) == _MAX_SEGMENTS:  # an upper bound is faster to compute
        return content.count(START_OF_SCAN)
    return sum(segment.marker == START_OF_SCAN for segment in walked)


def lacks_end(jpeg: Any, content: bytes) -> bool:
    """Return whether no end marker follows the header of an unloaded Pillow image."""
    return content.rfind(END) < _header_end(jpeg, content)


def _header_end(jpeg: Any, content: bytes) -> int:
    from PIL.JpegImagePlugin import JpegImageFile

    if jpeg.format == "MPO":  # Pillow has rewound its file
        jpeg = JpegImageFile(io.BytesIO(content))
    return int(jpeg.fp.tell())
