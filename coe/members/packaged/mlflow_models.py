"""MLflow models: a folder with a file ``MLmodel``, or ``models:/name/version``, ``models:/name@alias`` and ``runs:/id/path``.

A folder is read without MLflow. A URI is resolved once, at ``MLFLOW_TRACKING_URI``, and copied into the project.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Any
from urllib.parse import quote

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.storage import files
from coe.members.packaged.copies import COPIES, make_copy

MLMODEL = "MLmodel"
FLAVORS = {
    "sklearn": "pickled_model",
    "xgboost": "data",
    "lightgbm": "data",
    "catboost": "data",
    "onnx": "data",
    "pytorch": "model_data",
}
"""Flavor -> its key for the model's file."""
_REGISTERED = re.compile(r"models:/(?P<name>[^/@]+)(?:@(?P<alias>[^/]+)|/(?P<version>[^/]+))/?")


def is_mlflow_uri(name: str) -> bool:
    """True for a model in MLflow's registry, or in one of its runs."""
    return name.startswith(("models:/", "runs:/"))


def is_mlflow_folder(path: Path) -> bool:
    """True for a folder that MLflow has written."""
    return (path / MLMODEL).is_file()


def mlflow_form(name: str, folder: Path, where: str) -> dict[str, Any]:
    """The short form of the model in an MLflow folder or behind a URI, with the columns of its signature."""
    place, extra = name, {}
    if is_mlflow_uri(name):
        copy = _copy(name, folder, where)
        place, top = copy.relative_to(folder).as_posix(), copy.parent.relative_to(folder)
        if not re.fullmatch(r"runs:/.*|models:/[^/@]+(/\d+)?/?", name):
            extra["description"] = f"{name} is pinned to version {copy.name}; to resolve it again, delete {top}"
    path = folder / Path(place).expanduser()
    if not is_mlflow_folder(path):
        remedy = "give the folder that mlflow.save_model wrote, or models:/NAME/VERSION"
        raise InvalidInput(Problem(where, f"must be a local folder that contains an {MLMODEL} file", name, remedy))
    model = files.parsed(path / MLMODEL)
    flavors = model["flavors"] if isinstance(model.get("flavors"), Mapping) else {}
    flavor = next((one for one in FLAVORS if isinstance(flavors.get(one), Mapping)), None)
    if flavor is None:
        remedy = (
            "call mlflow.pyfunc.load_model from a function that returns probabilities or class names: "
            f'{{function: "mymodels:predict", weights: {place}}}'
        )
        rule = f"must have one of the MLflow flavors {', '.join(FLAVORS)}"
        raise InvalidInput(Problem(where, rule, ", ".join(map(str, flavors)) or "none", remedy))
    file = PurePosixPath(place, str(flavors[flavor].get(FLAVORS[flavor], "model.xgb" if flavor == "xgboost" else "")))
    if flavor == "pytorch":
        file /= "model.pt2" if (folder / Path(file).expanduser() / "model.pt2").is_file() else "model.pth"
    is_pickled = file.suffix != ".skops" and (flavor in ("sklearn", "pytorch") or file.suffix == ".pkl")
    columns = _columns(model.get("signature"))
    return {"pickle" if is_pickled else flavor: str(file), **({"columns": columns} if columns else {}), **extra}


def _columns(signature: Any) -> list[str]:
    """The names of a signature's inputs; empty for tensors and for unnamed columns."""
    with suppress(TypeError, KeyError, ValueError):
        inputs = json.loads(signature["inputs"])
        if all(isinstance(one["name"], str) and one["type"] not in ("tensor", "array", "object") for one in inputs):
            return [one["name"] for one in inputs]
    return []


def _copy(uri: str, folder: Path, where: str) -> Path:
    """The project's copy of a model, in a folder that is named after its version. MLflow is asked only if there is none."""
    top = folder / COPIES / f"mlflow-{quote(uri.partition(':/')[2].strip('/'), safe='@').replace('%2F', '--')}"
    for there in sorted(top.glob(f"[!.]*/{MLMODEL}")):
        return there.parent
    with _client(uri, where) as mlflow:
        version = "model"
        if named := _REGISTERED.fullmatch(uri):
            version = _version(mlflow.MlflowClient(), **named.groupdict())
            uri = f"models:/{named['name']}/{version}"

        def download(new: Path) -> None:
            found = Path(mlflow.artifacts.download_artifacts(artifact_uri=uri, dst_path=str(new)))
            for entry in list(found.iterdir()) if found.resolve() != new.resolve() else ():
                entry.rename(new / entry.name)

        make_copy(top / version, download, where)
    return top / version


def _version(client: Any, name: str, alias: str | None, version: str | None) -> str:
    """The number of the version that an alias, a stage or ``latest`` stands for now."""
    if alias is not None:
        return str(client.get_model_version_by_alias(name, alias).version)
    if str(version).isdecimal():
        return str(version)
    found = client.get_latest_versions(name, None if str(version).lower() == "latest" else [version])
    if not found:
        raise LookupError(f"no version is in the stage {version}")
    return str(max(int(one.version) for one in found))


@contextmanager
def _client(uri: str, where: str) -> Iterator[Any]:
    """The package `mlflow`, without its telemetry; its errors become `Unavailable`."""
    os.environ.setdefault("MLFLOW_DISABLE_TELEMETRY", "true")
    os.environ.setdefault("MLFLOW_ENABLE_ARTIFACTS_PROGRESS_BAR", "false")
    try:
        import mlflow
    except ImportError:
        raise Unavailable(f"{where}: {uri} needs MLflow's client: pip install mlflow-skinny") from None
    try:
        yield mlflow
    except Exception as error:  # errors of MLflow, of its stores, of their HTTP clients
        found = " ".join(str(error).split())[:300]
        raise Unavailable(f"{where}: MLflow cannot fetch {uri} ({found}); check it and MLFLOW_TRACKING_URI") from None
