"""The keys that describe the image preprocessing of an ONNX or torch model. They mean the same as in torchvision.

    resize: 256                     # the shorter side; or [height, width], which stretches the image
    crop: 224                       # the center crop; or [height, width]
    interpolation: bicubic          # bilinear by default

`coe.members.runners.onnx_pixels` reads the keys for normalization.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.images.geometry import INTERPOLATIONS, Geometry, Size
from coe.types import Member, Pool

GEOMETRY_OPTIONS = ("resize", "crop", "interpolation")
PIXEL_OPTIONS = ("white", "channels", "mean", "std")
IMAGE_OPTIONS = (*GEOMETRY_OPTIONS, *PIXEL_OPTIONS)
MAX_SIDE = 8192


def image_options(member: Member) -> Mapping[str, Any]:
    """Return a model's image keys. A torch model keeps them apart from its `options`, which go to its factory."""
    if member.runner == "onnx":
        return {key: value for key, value in member.options.items() if key in IMAGE_OPTIONS}
    return member.image or {}


def states_geometry(member: Member) -> bool:
    """Return whether a model's entry says how to resize images."""
    return not image_options(member).keys().isdisjoint(GEOMETRY_OPTIONS)


def with_fast_preprocessing(member: Member) -> Member:
    """Return a model with fast preprocessing, if coe decodes its images."""
    return member.model_copy(update={"preprocessing": "fast"}) if member.traits.decodes_images else member


def read_geometry(member: Member, pool: Pool, input_size: Size | None = None) -> Geometry:
    """Return the resize and crop of a model that receives image files.

    Args:
        member: The model.
        pool: Its pool.
        input_size: The size that the model's file declares. It is the default of both `resize` and `crop`.

    Raises:
        InvalidInput: A key is missing or invalid, or the items are not image files.
    """
    options = image_options(member)
    where = model_location(member.name)

    if unknown := sorted(options.keys() - set(IMAGE_OPTIONS)):
        raise InvalidInput(Problem(where, f"image takes the keys {', '.join(IMAGE_OPTIONS)}", ", ".join(unknown)))
    if "resize" not in options and (input_size is None or "crop" in options) and (pool.is_picture or pool.is_pixels):
        raise InvalidInput(_missing_resize(where, options))
    if not pool.is_picture:
        remedy = "remove these keys, or set `data` to a folder of images"
        raise InvalidInput(Problem(where, "has keys that apply only to image files", ", ".join(options), remedy))

    interpolation = options.get("interpolation", "bilinear")
    if interpolation not in INTERPOLATIONS:
        rule = f"interpolation must be one of {', '.join(sorted(INTERPOLATIONS))}"
        raise InvalidInput(Problem(where, rule, str(interpolation), "for example, write `interpolation: bicubic`"))

    resize = _read_size(options.get("resize", input_size), "resize", where)
    crop = _read_size(options.get("crop", input_size or resize), "crop", where)
    geometry = Geometry(resize, (crop, crop) if isinstance(crop, int) else crop, interpolation)

    if input_size is not None and geometry.crop != input_size:
        remedy = f"write `crop: {list(input_size)}`"
        raise InvalidInput(Problem(where, "crop must be the size of the graph's input", str(options["crop"]), remedy))
    if not geometry.crop_fits:
        rule = f"resize must be at least the size of the crop, {list(geometry.crop)}"
        raise InvalidInput(Problem(where, rule, str(options["resize"]), f"write `resize: {max(geometry.crop)}`"))
    return geometry


def cropped_pool(pool: Pool, geometry: Geometry) -> Pool:
    """Return the pool as a network sees it after preprocessing: its items are pixels of one size."""
    return pool.model_copy(update={"input_dtype": "float32", "input_shape": (3, *geometry.crop), "is_pixels": True})


def usual_resize(crop: int | Size) -> int:
    """Return the shorter side that ImageNet models use with a crop, such as 256 for 224."""
    return (crop if isinstance(crop, int) else max(crop)) * 8 // 7


def _missing_resize(where: str, options: Mapping[str, Any]) -> Problem:
    if "crop" in options:
        keys = ModelKeys(resize=usual_resize(_read_size(options["crop"], "crop", where)))
    elif options.keys().isdisjoint(PIXEL_OPTIONS):
        keys = ModelKeys(resize=256, crop=224, mean=[0.485, 0.456, 0.406], std=[0.229, 0.224, 0.225])
    else:
        keys = ModelKeys(resize=256, crop=224)

    remedy = Remedy("add the preprocessing of its training to its entry; most ImageNet models use ", keys)
    return Problem(where, "needs `resize` to preprocess images of any size", remedy=remedy)


def _read_size(value: Any, key: str, where: str) -> int | Size:
    is_pair = isinstance(value, list | tuple) and len(value) == 2
    sides = list(value) if is_pair else [value]
    if not all(type(side) is int and 0 < side <= MAX_SIDE for side in sides):
        rule = f"{key} must be a number of pixels in 1..{MAX_SIDE}, or [height, width]"
        raise InvalidInput(Problem(where, rule, repr(value), f"for example, write `{key}: 224`"))
    return (sides[0], sides[1]) if is_pair else int(value)
