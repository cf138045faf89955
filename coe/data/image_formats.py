"""The decoders of Pillow that requests can reach, and the memory that they need."""

from __future__ import annotations

import io
from typing import Any

_BYTES_PER_PIXEL = {
    "JPEG": 8,
    "PNG": 8,
    "WEBP": 16,
    "AVIF": 20,
    "GIF": 8,
    "BMP": 8,
    "TIFF": 16,
    "PPM": 16,
    "JPEG2000": 28,
}
"""The peak memory of decoding. The image takes 4 bytes, a rotated or converted copy 4 more, and the codec the rest."""

FORMATS = tuple(_BYTES_PER_PIXEL)
"""The formats of requests.

A project's own data may have any format that Pillow reads, with a warning. The other decoders are unfit for untrusted
files: they run in pure Python, unpack more than the header declares, or start Ghostscript.
"""

_START_OF_SCAN = b"\xff\xda"
_COEFFICIENT_BYTES = 2


def estimate_memory_bytes(picture: Any, content: bytes, full_pixels: int) -> int:
    """Estimate the peak memory of decoding an image.

    Args:
        picture: A Pillow image in one of `FORMATS` that is not loaded yet. Its size is that of the selected scale.
        content: Its file.
        full_pixels: Its number of pixels at full scale.
    """
    name = "JPEG" if picture.format == "MPO" else picture.format
    memory_bytes: int = _BYTES_PER_PIXEL[name] * picture.width * picture.height

    # A JPEG with several scans keeps all its coefficients, at any scale.
    if name == "JPEG" and not has_one_scan(picture, content):
        samples = [horizontal * vertical for _, horizontal, vertical, _ in picture.layer]
        memory_bytes += _COEFFICIENT_BYTES * full_pixels * sum(samples) // max(samples)
    return memory_bytes


def has_one_scan(jpeg: Any, content: bytes) -> bool:
    """Return whether a JPEG is sequential, and the header of its first scan lists all channels."""
    from PIL.JpegImagePlugin import JpegImageFile

    if jpeg.format == "MPO":  # Pillow has rewound its file
        jpeg = JpegImageFile(io.BytesIO(content))

    header_end = jpeg.fp.tell()
    header_bytes = 8 + 2 * jpeg.layers
    return not jpeg.info.get("progressive") and content.startswith(_START_OF_SCAN, header_end - header_bytes)
