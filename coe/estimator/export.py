"""Write fitted estimators and their held-out rows as a project folder."""

from __future__ import annotations

import json
import shutil
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from coe.cascade.search import ClassLimits
from coe.errors import CoeError, InvalidInput, Problem
from coe.io.storage import files
from coe.io.storage.parsing import flow_yaml
from coe.io.storage.permissions import private_folder
from coe.members.shorthand import member_from
from coe.project.cache import ProjectCache
from coe.project.captured_data import check_saved_models
from coe.project.file import FILE, ProjectFile, read_project
from coe.project.objects.examples import Examples
from coe.project.objects.models import Entry, Estimator
from coe.project.objects.verification import verify_models
from coe.project.stages.error_budget import LOOKS_FILE
from coe.types import Looks
from coe.types.cascades import accuracy_line


@dataclass(frozen=True)
class Guarantee:
    """The accuracy guarantee for the `promise` key of a new coe.yaml."""

    reference: str
    max_loss: float
    max_class_loss: ClassLimits
    confidence: float
    is_label_free: bool

    def yaml_lines(self) -> list[str]:
        percent = f"{100 * self.max_loss:.6g}%"
        if self.is_label_free:
            lines = [f"differs: at most {percent} from {self.reference}"]
        else:
            lines = [accuracy_line(self.max_loss, self.reference)]

        if self.max_class_loss != "auto":
            lines.append(f"each_class: {json.dumps(self.max_class_loss)}")
        return [*lines, f"confidence: {100 * self.confidence:.6g}%"]


def check_existing_project(folder: Path, model_names: set[str], data: Mapping[str, str]) -> None:
    """Raise `InvalidInput` if the folder has a coe.yaml for other models, rows or groups.

    Args:
        folder: The project folder, which need not exist.
        model_names: The names of the estimators to save.
        data: The `data` key that describes their held-out rows.
    """
    path = folder / FILE
    if not path.exists():
        return

    project = read_project(folder)
    if set(project.models) != model_names:
        raise InvalidInput(Problem(str(path), "lists different models", remedy="choose another folder"))

    data_file = data["file"]
    if project.data is None or project.data.file != data_file:
        rule = (
            "refers to different data, which the estimators may have been trained on: a certificate based on it "
            "would be invalid"
        )
        current = project.data.file if project.data else ""
        raise InvalidInput(Problem(f"{path}: data", rule, current, f"write data: {data_file}"))

    group = data.get("group")
    if project.data.group != group:
        rule = "must name the groups that were passed to `fit`"
        remedy = "remove it" if group is None else f"add `group: {group}` next to `file: {data_file}`"
        raise InvalidInput(Problem(f"{path}: data.group", rule, project.data.group or "", remedy))

    # Counting duplicates once is the cautious choice, and the saved rows of a classifier that does so have none.
    if data.get("sample") == "traffic" and project.data.sample != "traffic":
        rule = "must count duplicates, like the classifier"
        remedy = f"write `data: {flow_yaml(dict(data))}`"
        raise InvalidInput(Problem(f"{path}: data.sample", rule, project.data.sample, remedy))


def save_project(
    folder: Path,
    estimators: Mapping[str, Any],
    x: Any,
    data: Mapping[str, str],
    content: bytes,
    guarantee: Guarantee,
    *,
    strict: bool,
) -> None:
    """Write a project to a temporary folder, verify its estimators, and copy it to `folder`.

    Args:
        folder: The project folder. An existing coe.yaml is kept.
        estimators: The fitted estimators by name.
        x: The held-out rows.
        data: The `data` key that describes them.
        content: The content of their file.
        guarantee: The guarantee that `fit` was given.
        strict: Whether a failed verification raises instead of warning.
    """
    check_existing_project(folder, set(estimators), data)
    objects = {name: Estimator(estimator) for name, estimator in estimators.items()}

    with TemporaryDirectory() as temporary:
        staging = Path(temporary)
        (staging / data["file"]).write_bytes(content)
        models = {name: estimator.write(staging, name, x) for name, estimator in objects.items()}
        outdated = _rewrite_named_files(folder, staging, objects, models, x)
        written = sorted(staging.iterdir())
        check_saved_models(staging, written, stacklevel=3)

        write_project_file(staging, models, data, guarantee)
        settings = read_project(staging)
        try:
            verify_models(staging, objects, Examples(x), first_id=1 if data["file"].endswith(".npz") else 0)
        except CoeError as error:
            if strict:
                raise
            warnings.warn(f"The project in {folder} does not reproduce this classifier. {error}", stacklevel=3)

        if (folder / FILE).exists():
            _warn_of_kept_settings(folder, settings, guarantee, outdated)

        folder.mkdir(parents=True, exist_ok=True)
        for path in written:
            with path.open("rb") as source:
                files.write_atomically(folder / path.name, partial(shutil.copyfileobj, source))

    write_project_file(folder, models, data, guarantee)


def _rewrite_named_files(
    folder: Path, staging: Path, objects: Mapping[str, Estimator], entries: Mapping[str, Entry], x: Any
) -> dict[str, Entry]:
    """Also stage the estimators in the files that an existing coe.yaml names, so that none of those stays stale.

    Returns:
        The new entries of the estimators that the existing entries still cannot load.
    """
    if not (folder / FILE).exists():
        return {}

    outdated = {}
    for name, kept_entry in read_project(folder).models.items():
        entry = entries[name]
        file_name = entry if isinstance(entry, str) else next(iter(entry.values()))
        if file_name in str(kept_entry):
            continue

        try:
            kept = member_from(name, kept_entry, folder)
        except InvalidInput:  # such as a file that was deleted
            kept = None
        if kept is None or not objects[name].rewrite(staging, name, x, kept):
            outdated[name] = entry
    return outdated


def _warn_of_kept_settings(folder: Path, new: ProjectFile, guarantee: Guarantee, outdated: Mapping[str, Entry]) -> None:
    """Warn if the existing coe.yaml has another guarantee than the classifier, or cannot load its estimators."""
    kept = read_project(folder)

    lines = guarantee.yaml_lines() if _limits(kept) != _limits(new) else []
    lines += [f"{name}: {flow_yaml(entry)}" for name, entry in outdated.items()]

    if lines:
        message = f"{folder / FILE} is kept, but differs from this classifier. To match it, write: {'; '.join(lines)}"
        warnings.warn(message, stacklevel=4)


def _limits(file: ProjectFile) -> dict[str, Any]:
    if file.promise is None:
        return {}

    limits = file.promise.model_dump(include={"accuracy", "differs", "each_class"})
    return limits if file.promise.states_class_limits else limits | {"each_class": None}


def write_project_file(folder: Path, models: Mapping[str, Any], data: Mapping[str, str], guarantee: Guarantee) -> None:
    """Write a coe.yaml with example values for the machines, latency and load, unless the folder has one."""
    if (folder / FILE).exists():
        return

    data_entry = data["file"] if len(data) == 1 else dict(data)
    promise_lines = [*guarantee.yaml_lines(), "p99: 200 ms", "load: 100/s"]
    parts = [
        files.to_yaml({"models": dict(models)}),
        "# held-out rows: no model was trained on them\n",
        files.to_yaml({"data": data_entry}),
        "machines: [aws/c7i.large, aws/c7i.xlarge]\n",
        "promise:                              # set your own load and latency\n",
        *(f"  {line}\n" for line in promise_lines),
    ]
    files.write_text(folder / FILE, "".join(parts))


def record_spent_error_budget(folder: Path, looks: Looks) -> None:
    """Record the tests that `fit` ran, so that the project's certificates account for reusing the same labels."""
    path = ProjectCache(folder).path(LOOKS_FILE)
    private_folder(path.parent)

    earlier = files.read(path, Looks) if path.exists() else Looks()
    files.write(path, earlier.beside(looks))
