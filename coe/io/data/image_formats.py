"""The decoders of Pillow that requests can reach, and the memory and time that they need."""

from __future__ import annotations

from typing import Any

from coe.io.data import jpeg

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

NEEDED_ENDINGS = {"EPS": (".eps", ".ps"), "IPTC": (".iim",)}
"""The formats that are read only from files with these endings. EPS starts Ghostscript, and IPTC may contain EPS."""

_NS_PER_PIXEL = {
    "JPEG": 4.0,
    "PNG": 10.0,
    "WEBP": 15.0,
    "AVIF": 15.0,
    "GIF": 8.0,
    "BMP": 3.0,
    "TIFF": 4.0,
    "PPM": 3.0,
    "JPEG2000": 100.0,
}
"""The time of decoding a photo. The values are low, so that no image is rejected that could be answered in time."""
_NS_PER_SCALED_PIXEL = 1.0
_NS_PER_PIXEL_AND_SCAN = 0.4
_NS_PER_BYTE_IN_PYTHON = 100.0
"""For the variants that Pillow decodes in Python, such as PPM as text and compressed BMP."""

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
    if name == "JPEG" and not jpeg.has_one_scan(picture, content):
        samples = [horizontal * vertical for _, horizontal, vertical, _ in picture.layer]
        memory_bytes += _COEFFICIENT_BYTES * full_pixels * sum(samples) // max(samples)
    return memory_bytes


def estimate_decoding_s(picture: Any, content: bytes, *, is_scaled: bool) -> float:
    """Estimate the time that a fast CPU core needs to decode an image.

    Args:
        picture: A Pillow image in one of `FORMATS` that is not loaded yet, at full scale.
        content: Its file.
        is_scaled: Whether a large JPEG file is decoded at a reduced scale.
    """
    from PIL import Image

    ns_per_pixel = _NS_PER_PIXEL["JPEG" if picture.format == "MPO" else picture.format]
    if picture.format in ("JPEG", "MPO"):
        ns_per_pixel = _NS_PER_SCALED_PIXEL if is_scaled else ns_per_pixel
        ns_per_pixel += _NS_PER_PIXEL_AND_SCAN * (jpeg.count_scans(picture, content) - 1)

    total_ns: float = ns_per_pixel * picture.width * picture.height
    if any(tile[0] in Image.DECODERS for tile in picture.tile):
        total_ns += _NS_PER_BYTE_IN_PYTHON * len(content)
    return total_ns / 1e9
