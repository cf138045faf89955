"""Removing an image's metadata keeps its pixels."""

import io

import numpy as np
import pytest
from PIL import Image, PngImagePlugin

from coe.io.data.image_metadata import without_metadata
from coe.io.data.images import ORIENTATION_TAG, decode

PNG_TEXT = PngImagePlugin.PngInfo()
PNG_TEXT.add_text("Author", "secret")
PHOTO = Image.fromarray(np.random.default_rng(0).integers(0, 256, (40, 64, 3), dtype=np.uint8))


@pytest.mark.parametrize("orientation", [1, 6])
@pytest.mark.parametrize(
    ("kind", "mode", "options"),
    [
        ("JPEG", "RGB", {"comment": "secret", "xmp": b"secret", "icc_profile": b"secret"}),
        ("JPEG", "RGB", {"progressive": True, "restart_marker_blocks": 2}),
        ("JPEG", "CMYK", {}),
        ("MPO", "RGB", {"save_all": True, "append_images": [PHOTO]}),
        ("PNG", "RGB", {"pnginfo": PNG_TEXT, "icc_profile": b"secret"}),
        ("PNG", "L", {}),
        ("WEBP", "RGB", {"xmp": b"secret"}),
    ],
)
def test_only_the_pixels_are_left(kind, mode, options, orientation):
    exif = Image.Exif()
    exif[ORIENTATION_TAG] = orientation
    exif.get_ifd(0x8825)[0x001B] = b"secret location"
    file = io.BytesIO()
    PHOTO.convert(mode).save(file, kind, exif=exif, **options)
    original = file.getvalue() + b"secret trailer"

    stripped = without_metadata(original)

    opened = Image.open(io.BytesIO(stripped))
    assert b"secret" not in stripped
    assert set(opened.getexif()) <= {ORIENTATION_TAG}
    assert "icc_profile" not in opened.info
    assert opened.format == ("JPEG" if kind in ("JPEG", "MPO") else "PNG")
    for min_side in (None, 10):
        assert decode(stripped, min_side).image.tobytes() == decode(original, min_side).image.tobytes()
