"""The models that lie in a folder, as short forms. Files are recognised by their names and bytes; none is loaded."""

from __future__ import annotations

import os
import re
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from coe.members import pickles
from coe.members.hub import setfit
from coe.members.packaged.archives import is_archive
from coe.members.packaged.copies import COPIES
from coe.members.packaged.mlflow_models import is_mlflow_folder

MAX_DEPTH = 3
UNKNOWN_BUILDER = "MODULE:FUNCTION"
SKIPPED = {"__pycache__", "__MACOSX", "node_modules", "site-packages", "mlruns", "mlartifacts", "code", COPIES}


def entries(folder: Path) -> Iterator[Path]:
    """The files and folders below a folder, in a fixed order: no hidden ones, no environments, and nothing inside a model."""
    for place, folders, names in os.walk(folder):
        here = Path(place)
        if "pyvenv.cfg" in names or _kind_of_folder(here):
            folders.clear()
            names.clear()
        is_deep = len(here.relative_to(folder).parts) >= MAX_DEPTH
        folders[:] = sorted(name for name in folders if not (name.startswith(".") or name in SKIPPED or is_deep))
        yield from (here / name for name in (*sorted(names), *folders) if not name.startswith("."))


def models_in(folder: Path, base_dir: Path) -> dict[Path, dict[str, Any]]:
    """The file or folder of each model -> its short form, with paths relative to `base_dir`.

    A bare classifier gets the transformer and the label encoder beside it as pieces, where there is only one of each.
    The only sentence encoder is joined with its head instead.
    """
    forms: dict[Path, dict[str, Any]] = {}
    roles: dict[Path, str] = {}
    for path in (folder, *entries(folder)):
        kind = _kind_of_folder(path) if path.is_dir() else kind_of_file(path)
        if kind in ("sklearn", "joblib"):
            roles[path] = _role(pickles.plain_bytes(path))
        if kind and roles.get(path, "pipeline") in ("pipeline", "classifier"):
            forms[path] = {kind: path.relative_to(base_dir).as_posix()}
    for path in [path for path, role in roles.items() if role == "classifier"]:
        before, after = ([p for p in roles if roles[p] == r and p.parent == path.parent] for r in ("step", "encoder"))
        pieces = [*(before if len(before) == 1 else ()), path, *(after if len(after) == 1 else ())]
        if len(pieces) > 1:
            kind = "sklearn" if all(piece.suffix == ".skops" for piece in pieces) else "joblib"
            forms[path] = {kind: [piece.relative_to(base_dir).as_posix() for piece in pieces]}

    for path in filter(setfit.is_setfit_folder, forms):
        head = (path / setfit.HEAD).relative_to(base_dir).as_posix()
        forms[path] = {"embeddings": path.relative_to(base_dir).as_posix(), "head": head}

    _join_heads(forms, [path for path, role in roles.items() if role == "classifier" and path.suffix == ".skops"])
    return forms


def _join_heads(forms: dict[Path, dict[str, Any]], classifiers: list[Path]) -> None:
    """Replace the sentence encoders, which classify nothing, by an entry for each classifier that is their head."""
    encoders = {path: forms.pop(path) for path in list(forms) if _is_sentence_encoder(path)}
    heads = [path for path in classifiers if "head" in path.stem.lower() and isinstance(forms[path]["sklearn"], str)]

    for head in heads:
        named = [path for path in encoders if path.name.lower() in head.as_posix().lower()] or list(encoders)
        if len(named) == 1:
            forms[head] = {"embeddings": encoders[named[0]]["transformers"], "head": forms[head]["sklearn"]}


def _is_sentence_encoder(path: Path) -> bool:
    if setfit.is_setfit_folder(path):
        return False
    return (path / "modules.json").is_file() and b"Classification" not in _start(path / "config.json", 2**20)


def torch_weights_in(folder: Path) -> dict[Path, dict[str, Any]]:
    """Return a short form for each file of bare weights. Its module is a top-level function of the file's name.

    Without such a function, the form has a placeholder.
    """
    sources = {path.stem: _start(path, 2**20) for path in sorted(folder.glob("*.py"))}

    forms = {}
    for path in entries(folder):
        if path.suffix.lower() in (".safetensors", ".pt", ".pth") and path.is_file() and not is_whole_module(path):
            definition = re.compile(rb"^def %b\(" % re.escape(path.stem.encode()), re.MULTILINE)
            builder = next((f"{name}:{path.stem}" for name, text in sources.items() if definition.search(text)), None)
            forms[path] = {"torch": builder or UNKNOWN_BUILDER, "weights": path.relative_to(folder).as_posix()}
    return forms


def is_whole_module(path: Path) -> bool:
    """True for a file of `torch.export` or TorchScript, which needs no code beside it."""
    with suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(path) as archive:
        return any(name.endswith(("/constants.pkl", "archive_format")) for name in archive.namelist())
    return path.suffix == ".pt2"


def _kind_of_folder(path: Path) -> str:
    if is_mlflow_folder(path):
        return "mlflow"
    config, has_weights = path / "config.json", any(path.glob("*.safetensors"))
    return "transformers" if has_weights and config.is_file() and b'"model_type"' in _start(config, 2**20) else ""


def kind_of_file(path: Path) -> str:
    """The kind of model that a file holds; empty for other files."""
    ending = path.suffix.lower()
    if kind := {".skops": "sklearn", ".ubj": "xgboost", ".cbm": "catboost", ".onnx": "onnx"}.get(ending):
        return kind
    if ending in (".pt", ".pt2", ".pth", ".torchscript"):
        return "torch" if is_whole_module(path) else ""
    if is_archive(path.name):
        return "sagemaker" if "model" in path.name.lower() else ""
    if pickles.is_pickle(path.name):
        return "joblib"
    start = _start(path, 64) if ending in ("", ".json", ".txt", ".model", ".bst", ".xgb", ".lgb", ".bin") else b""
    if re.match(rb'\{\s*"learner"|\{L\0{7}\x07learner|binf', start):
        return "xgboost"
    if re.match(rb"tree\r?\nversion", start):
        return "lightgbm"
    return "joblib" if re.match(rb"\x80[\2-\5]", start) else ""


def _role(content: bytes) -> str:
    """The role of a saved scikit-learn object: pipeline, classifier, step, encoder; or empty."""

    def has(*words: str) -> bool:
        return any(pickles.mentions(content, word) for word in words)

    if has("XGBClassifier", "LGBMClassifier", "CatBoostClassifier", "n_classes_", "intercept_", "class_weight") or (
        has("classes_") and has("n_features_in_")
    ):
        if not has("classes_", "XGBClassifier", "LGBMClassifier", "CatBoostClassifier", "_label_binarizer"):
            return ""
        return "pipeline" if has("Pipeline", "vocabulary_") else "classifier"
    if has("xgboost.core", "lightgbm.basic") and b"Regressor" not in content:
        return "pipeline"
    if has("LabelEncoder", "LabelBinarizer"):
        return "encoder"
    return "step" if re.search(rb"sklearn\.(preprocessing|feature_|compose|decomposition|impute)", content) else ""


def _start(path: Path, size: int) -> bytes:
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(size)
    return b""
