"""`vision_imagenet`: the top-5 predictions of 19 networks for 35,000 of ImageNet's validation images."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from benchmarks.datasets.cifar10 import LABEL_ERRORS
from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository, read_subset
from benchmarks.datasets.formats import Row, read_json, write_csv
from benchmarks.datasets.timm import TIMM, read_timings

PREDICTIONS = Repository(
    "cgnorthcutt/benchmarking-keras-pytorch",
    "74df938db0f266947abedb2ec9f741af65e2d8ed",
    "MIT",
    "Predictions of Keras and torchvision models (Curtis Northcutt)",
)
IMAGE_PATHS = "dataset_indexing/imagenet_val_set_index_to_filepath.json"
IMAGES_PER_CLASS = 50
MODELS: dict[str, tuple[str | None, int]] = {
    "keras/nasnetlarge": ("nasnetalarge", 331),
    "pytorch/resnet152": ("resnet152", 224),
    "keras/xception": ("legacy_xception", 299),
    "pytorch/densenet161": ("densenet161", 224),
    "pytorch/resnet101": ("resnet101", 224),
    "keras/inceptionv3": ("inception_v3", 299),
    "pytorch/resnet50": ("resnet50", 224),
    "pytorch/densenet121": ("densenet121", 224),
    "pytorch/vgg16_bn": ("vgg16_bn", 224),
    "keras/densenet121": ("densenet121", 224),
    "keras/nasnetmobile": (None, 224),
    "pytorch/vgg16": ("vgg16", 224),
    "keras/resnet50": ("resnet50", 224),
    "keras/mobilenetV2": ("mobilenetv2_100", 224),
    "pytorch/inception_v3": ("inception_v3", 299),
    "pytorch/resnet18": ("resnet18", 224),
    "pytorch/vgg11": ("vgg11", 224),
    "pytorch/squeezenet1_1": (None, 224),
    "pytorch/alexnet": (None, 224),
}
"""Each model's architecture in timm, if it has one, and its input size in pixels."""
SPEED_ONLY = {"imagenetx/ResNet50": ("resnet50", 224), "imagenetx/ViT": ("vit_base_patch16_224", 224)}
"""Models without predictions. The placement benchmarks also use their speeds."""
DOCUMENTED_SIZES = {
    "keras/nasnetmobile": {"params_m": 5.3, "gmacs": 0.56},
    "pytorch/squeezenet1_1": {"params_m": 1.24, "gmacs": 0.35},
    "pytorch/alexnet": {"params_m": 61.1, "gmacs": 0.71},
}
"""The sizes of the models that timm lacks, from the documentation of Keras and torchvision."""


def convert(downloads: Downloads, folder: Path) -> None:
    rows = np.array(read_subset("imagenet"))

    # Both sources sort the images by class and then by file name. The benchmarks split them by the number in that name.
    image_paths = read_json(downloads[LABEL_ERRORS][IMAGE_PATHS])
    image_numbers = np.array([int(Path(image_paths[row]).stem.rpartition("_")[2]) for row in rows], dtype=np.int32)
    np.savez_compressed(folder / "labels.npz", label=(rows // IMAGES_PER_CLASS).astype(np.int16), val_id=image_numbers)

    classes = _read_top5(downloads[PREDICTIONS], "preds")[rows]
    probabilities = _read_top5(downloads[PREDICTIONS], "probs")[rows]

    # The source's five classes are unsorted. Sort them before rounding, which would create ties.
    order = np.argsort(-probabilities, axis=-1, kind="stable")
    classes = np.take_along_axis(classes, order, axis=-1).astype(np.int16)
    probabilities = np.take_along_axis(probabilities, order, axis=-1).astype(np.float16)
    np.savez_compressed(folder / "top5.npz", models=np.array(list(MODELS)), cls=classes, prob=probabilities)

    timings = read_timings(downloads[TIMM])
    models = {**MODELS, **SPEED_ONLY}
    write_csv(folder / "models.csv", [_model_row(model, *network, timings) for model, network in models.items()])


def _read_top5(files: Files, kind: str) -> NDArray[Any]:
    """Return the classes (`preds`) or their probabilities (`probs`), with the shape (images, models, 5)."""
    arrays = []
    for model in MODELS:
        framework, name = model.split("/")
        path = files[f"{framework}_imagenet/{name}_{framework}_imagenet_top5{kind}.npy"]
        arrays.append(np.load(path, allow_pickle=False))
    return np.stack(arrays, axis=1)


def _model_row(model: str, architecture: str | None, input_px: int, timings: list[dict[str, Any]]) -> Row:
    row = {"model": model, "timm_arch": architecture, "input_px": input_px}
    if architecture is None:
        return {**row, "img_per_s_rtx4090_amp": None, **DOCUMENTED_SIZES[model]}

    (timing,) = (timing for timing in timings if (timing["model"], timing["img_size"]) == (architecture, str(input_px)))
    size = {"params_m": timing["params_m"], "gmacs": timing["gmacs"]}
    return {**row, "img_per_s_rtx4090_amp": timing["samples_per_s"], **size}


DATA_SET = DataSet("vision_imagenet", (PREDICTIONS, LABEL_ERRORS, TIMM), convert)
