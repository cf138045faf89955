"""Fast image preprocessing against the processors of Hub models: CPU time, and changed answers.

    python -m benchmarks.classifiers.preprocessing --photos FOLDER [--compare MODEL ...] [--enlarge SIDE]

Both modes process each file in turn, on one thread. The fast mode normalizes on the network's device, so its time is
shown with and without that step. The models are downloaded, and two of them need timm.
"""

from __future__ import annotations

import argparse
import io
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.figures import publish
from coe.io.data import images
from coe.members.base import Checked, make_runner
from coe.members.preprocessing import apply_chains
from coe.types import Member, Pool
from coe.types.pool import Preprocessing

MODELS = {
    "mobilenet": ("timm/mobilenetv3_large_100.ra_in1k", "96f46a1c52932f27492dff66c72378eb99b443a7"),
    "efficientnet": ("timm/efficientnet_b0.ra_in1k", "1b5383e5f79cc0f7fc067e372f8f26a5fa73f26a"),
    "resnet": ("microsoft/resnet-18", "65a5785d9156231087c481e0c7dd33a5ff6f7e3e"),
    "vit": ("google/vit-base-patch16-224", "3f49326eb077187dfe1c2a2bb15fbd74e6ab91e3"),
}
ENSEMBLE = ("mobilenet", "efficientnet", "resnet")
CLASSES = tuple(map(str, range(1000)))
TIMED_BYTES = 20_000_000
"""Files are timed until they add up to this size. A few large ones are repeated."""


def load_model(name: str, mode: Preprocessing) -> Checked:
    """Load a model in torch."""
    model, revision = MODELS[name]
    options = {"revision": revision, "classes": list(CLASSES), "engine": "torch"}
    member = Member(name=name, runner="transformers", model=model, options=options, preprocessing=mode)

    pool = Pool(classes=CLASSES, input_shape=(1,), input_dtype="picture", members=(member,))
    runner = make_runner(member, pool, Path())
    runner.load()
    return runner


def enlarged(content: bytes, side: int) -> bytes:
    """Return a photo as a JPEG file with this shorter side."""
    image = images.decoded(content)
    size = [length * side // min(image.size) for length in image.size]

    file = io.BytesIO()
    image.resize(size).save(file, "JPEG", quality=90)
    return file.getvalue()


def mean_ms(functions: Sequence[Callable[[Any], object]], files: Sequence[bytes]) -> list[float]:
    """Return each function's mean CPU time per file."""
    count = max(1, TIMED_BYTES * len(files) // sum(map(len, files)))
    seconds = [0.0] * len(functions)
    for position in range(count):
        row = np.array([files[position * len(files) // count]], dtype=object)
        for number, function in enumerate(functions):
            started_s = time.process_time()
            function(row)
            seconds[number] += time.process_time() - started_s
    return [1000 * total_s / count for total_s in seconds]


def time_modes(standard: Sequence[Checked], fast: Sequence[Checked], files: Sequence[bytes]) -> dict[str, float]:
    """Time the preprocessing of models that share a replica."""
    from coe.members.images.torch_images import Normalization

    in_standard = partial(apply_chains, [runner.preprocessing() for runner in standard])
    in_fast = partial(apply_chains, [runner.preprocessing() for runner in fast])
    normalization = Normalization(np.zeros((1, 3, 1, 1), np.float32), np.ones((1, 3, 1, 1), np.float32))

    def in_fast_on_cpu(row: Any) -> list[Any]:
        return [normalization.apply([crop]) for crop in in_fast(row)]

    standard_ms, fast_ms, on_cpu_ms = mean_ms([in_standard, in_fast, in_fast_on_cpu], files)
    return {
        "standard, ms": standard_ms,
        "fast, ms": fast_ms,
        "ratio": fast_ms / standard_ms,
        "with normalization": on_cpu_ms / standard_ms,
    }


def count_changed(standard: Checked, fast: Checked, files: Sequence[bytes]) -> int:
    """Return the number of files whose most probable class differs between the modes."""
    batches = np.array(files, dtype=object)[:, None, None]
    return sum(int(standard.predict(batch).argmax() != fast.predict(batch).argmax()) for batch in batches)


def main() -> None:
    """Print the times and the changed answers."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--photos", type=Path, required=True, help="a folder of image files")
    parser.add_argument("--count", type=int, default=1000, help="use at most this many of them")
    parser.add_argument("--compare", nargs="*", default=[], choices=MODELS, help="count these models' changed answers")
    parser.add_argument("--enlarge", type=int, metavar="SIDE", help="first enlarge the photos to this shorter side")
    args = parser.parse_args()

    paths = images.image_files(args.photos)
    if not paths:
        parser.error(f"{args.photos} contains no image files")
    files = [paths[row].read_bytes() for row in np.random.default_rng(0).permutation(len(paths))[: args.count]]
    if args.enlarge:
        files = [enlarged(content, args.enlarge) for content in files]

    standard = {name: load_model(name, "standard") for name in MODELS}
    fast = {name: load_model(name, "fast") for name in MODELS}
    replicas = {"mobilenet": ["mobilenet"], "resnet": ["resnet"], "vit": ["vit"], "ensemble": list(ENSEMBLE)}

    rows = [
        {"model": title, **time_modes([standard[name] for name in names], [fast[name] for name in names], files)}
        for title, names in replicas.items()
    ]
    publish(
        f"Preprocessing per photo; the mean file has {sum(map(len, files)) / len(files) / 1000:,.0f} KB", rows, None
    )

    for name in args.compare:
        print(f"{name}: {count_changed(standard[name], fast[name], files)} of {len(files):,} answers changed")


if __name__ == "__main__":
    main()
