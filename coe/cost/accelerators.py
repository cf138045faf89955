"""Finds the accelerators of `coe.cost.gpu_table` by name.

Every source has its own names: ``NVIDIA A100-SXM-80GB`` (MLPerf), ``A100-80GB`` (SkyPilot), ``a100`` with 80 GB beside it
(gpuhunt), ``A100 (80 GB)`` (price tables), ``rtx3090`` (timm). Here each has one name, a key that other modules may compare, and
the name by which Ray knows it. A GPU outside the list has a name (`canonical_name`) but no figures; nothing is guessed.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from functools import lru_cache

from coe.cost.gpu_table import ACCELERATORS as ACCELERATORS
from coe.cost.gpu_table import Accelerator as Accelerator
from coe.cost.gpu_table import Precision as Precision
from coe.errors import InvalidInput, Problem, similar_names

AMBIGUOUS = {
    gpu.family: tuple(other.name for other in ACCELERATORS if other.family == gpu.family)
    for gpu in ACCELERATORS
    if gpu.family
}
"""Names that are sold with different amounts of memory: they need the memory beside them."""

_FILLER = re.compile(r"\b(NVIDIA|TESLA|GEFORCE|QUADRO|AMD|INSTINCT|GOOGLE|GENERATION|EDITION|GPU)\b", re.IGNORECASE)
"""Makers, brands and other words that do not distinguish one model from another."""
_GEFORCE = re.compile(r"[GR]TX-?([1-5]0[5-9]0|16[3-6]0)", re.IGNORECASE)
_MODEL_IN_RAY = re.compile(r"([A-Z]+-)*[A-Z0-9]*\d[A-Z0-9]*")
"""The part of a name that Ray reports: up to the first word with a digit (`ray/_private/accelerators/nvidia_gpu.py`)."""
_PRODUCT_LINES = {
    "NVIDIA": re.compile(r"[GR]TX|TITAN|(G[BH]|[ABHLPT])\d{1,4}[A-Z]?\b|V100", re.IGNORECASE),
    "AMD": re.compile(r"MI\d|Radeon", re.IGNORECASE),
}
"""How the names of each maker's GPUs begin."""
_WITHIN = 0.1
"""Tolerance for memory sizes, since sources differ in what they call a gigabyte; 22.4 of 24 is the same memory."""


@lru_cache(maxsize=1024)
def _key(name: str) -> str:
    """Letters and digits only, without the maker: ``NVIDIA A100-SXM-80GB`` -> ``A100SXM80GB``."""
    return re.sub(r"[^A-Z0-9]", "", _FILLER.sub(" ", name).upper())


_BY_KEY = {_key(n): a for a in ACCELERATORS for n in (a.name, *a.also)}
_BY_NAME = {a.name: a for a in ACCELERATORS}


def find(name: str, memory_gib: float | None = None) -> Accelerator | None:
    """The accelerator that a source calls `name`, with its memory where the source says it.

    None if unknown, and where the memory does not fit the name: a sixth of an A10 is called A10, too.
    """
    key = _key(name)
    if key in {_key(a) for a in AMBIGUOUS}:
        if memory_gib is None:
            return None
        options = [_BY_NAME[o] for o in AMBIGUOUS[next(a for a in AMBIGUOUS if _key(a) == key)]]
        return next((o for o in options if _close(o, memory_gib)), None)
    known = _BY_KEY.get(key)
    if known is not None:
        return known if memory_gib is None or known.memory_gib == 0 or _close(known, memory_gib) else None
    sized = re.fullmatch(r"(.+?)[\s(_-]+(\d+)\s*gi?b?\)?", name.strip(), re.IGNORECASE)
    if sized is None:
        return None
    plain = find(sized[1], float(sized[2]))  # ``K80 (12 GB)`` is a K80, as long as a K80 has 12
    return plain if plain is not None and _close(plain, float(sized[2])) else None


def find_slice(name: str, fraction: float) -> Accelerator | None:
    """Return the virtual GPU that is this fraction of a GPU, or None if it is unknown."""
    whole = find(name)
    slices = (kind for kind in ACCELERATORS if whole is not None and kind.slice_of == whole.name)
    return next((kind for kind in slices if round(kind.fraction, 3) == round(fraction, 3)), None)


def is_slice(name: str) -> bool:
    """Return whether an accelerator is a virtual GPU, which needs NVIDIA's GRID driver."""
    kind = find(name)
    return kind is not None and kind.slice_of is not None


def canonical_name(name: str, memory_gib: float | None = None) -> str:
    """Return the name that offers and profiles use for a GPU, whether or not it is in the list.

    ``NVIDIA A100-PCIE-40GB`` is ``A100-40GB``, and ``NVIDIA GeForce RTX 4070 Ti SUPER`` is ``RTX-4070-Ti-SUPER``. If
    the memory does not fit the listed model of that name, it becomes part of the name: ``RTX-4090-48GB``.
    """
    if (listed := find(name, memory_gib)) is not None:
        return listed.name

    # NVIDIA's device plugin writes a dot for the plus in a MIG profile. A minus there means another profile.
    dotted = re.sub(r"(?<=\dgb)\+", ".", name)
    words = re.findall(r"[A-Za-z0-9]+(?:\.[A-Za-z0-9]+)*", _FILLER.sub(" ", dotted))
    if memory_gib is not None and is_listed(name):
        words.append(f"{memory_gib:.0f}GB")
    return "-".join(words) or "GPU"


def is_listed(name: str) -> bool:
    """Return whether the list has a model of this name, with any amount of memory."""
    return find(name) is not None or bool(_sizes_of(name))


def maker_of(name: str) -> str | None:
    """Return the maker of a GPU, or None if it is unknown. An unlisted GPU is recognized by its product line."""
    if (listed := find(name)) is not None:
        return listed.maker
    return next((maker for maker, line in _PRODUCT_LINES.items() if line.match(canonical_name(name))), None)


def has_datasheet_rates(name: str) -> bool:
    """Return whether the list has the figures from which a GPU's speed can be estimated."""
    listed = find(name)
    return listed is not None and bool(listed.fp32_tflops and listed.bandwidth_gb_per_s)


def resolve(spoken: str, names: Collection[str]) -> str | None:
    """Return the one of `names` that `spoken` is a spelling of. ``A100`` needs no size if `names` has only one."""
    matches = [name for name in names if name == spoken] or [name for name in names if is_same(name, spoken)]
    matches = matches or [name for name in _sizes_of(spoken) if name in names]
    return matches[0] if len(matches) == 1 else None


def _sizes_of(spoken: str) -> tuple[str, ...]:
    return next((options for short, options in AMBIGUOUS.items() if _key(short) == _key(spoken)), ())


def is_same(name: str, other: str) -> bool:
    """Return whether two names are spellings of the same model."""
    return _key(canonical_name(name)) == _key(canonical_name(other))


def _close(kind: Accelerator, memory_gib: float) -> bool:
    return abs(kind.memory_gib - memory_gib) <= _WITHIN * kind.memory_gib


def accelerator(name: str, memory_gib: float | None = None, where: str = "accelerator") -> Accelerator:
    """The accelerator that a source calls `name`.

    `memory_gib` of one device decides between ``A100-40GB`` and ``A100-80GB`` where the name alone does not. Raises
    `InvalidInput` naming the nearest known names; a slice of an accelerator (MIG) is none of these.
    """
    found = find(name, memory_gib)
    if found is None:
        raise InvalidInput(unknown(name, memory_gib, where))
    return found


def unknown(name: str, memory_gib: float | None = None, where: str = "accelerator") -> Problem:
    """The problem that `name` is no known accelerator, with the nearest names."""
    for short, options in AMBIGUOUS.items():
        if _key(name) == _key(short):
            beside = "" if memory_gib is None else f" with {memory_gib:g} GiB"
            return Problem(where, f"is ambiguous: specify {' or '.join(options)}", f"'{name}'{beside}")
    known = find(name)
    if known is not None and memory_gib is not None:
        rule = f"has {known.memory_gib:g} GiB; {memory_gib:g} GiB means a fraction of one, or a different device"
        return Problem(where, rule, f"'{name}'")
    names = similar(name)
    remedy = f"did you mean {' or '.join(names)}?" if names else f"known: {', '.join(_BY_NAME)}"
    return Problem(where, "is not a known accelerator", f"'{name}'", remedy)


def similar(name: str) -> list[str]:
    """Return the known accelerators that a misspelled name may stand for."""
    near = similar_names(_key(name), _BY_KEY, count=3, cutoff=0.5)
    return list(dict.fromkeys(_BY_KEY[k].name for k in near))


def is_called(name: str, spoken: str) -> bool:
    """Return whether `spoken`, from a user or a Ray label, can mean the accelerator `name`.

    Ray shortens names, so a label can fit several models: ``A100`` fits both sizes, and ``RTX-6000`` fits both the
    Quadro RTX 6000 and the RTX 6000 Ada.
    """
    return is_same(name, spoken) or name in _sizes_of(spoken) or spoken in (ray_type(name), _shortened_by_ray(name))


def _shortened_by_ray(name: str) -> str:
    """Return the accelerator type that Ray detects for a GPU. Ray keeps GeForce names whole."""
    if _GEFORCE.match(name):
        return "GeForce-" + re.sub(r"-\d+GB$", "", name)  # without the memory that `canonical_name` may have added
    model = _MODEL_IN_RAY.match(name)
    return name if model is None else model[0]


def ray_type(name: str) -> str | None:
    """Ray's resource name of the accelerator `name` (``accelerator_type:...``), None where it has no name."""
    found = _BY_NAME.get(name)
    return None if found is None else found.ray_type
