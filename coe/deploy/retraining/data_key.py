"""Makes a sample of live inputs the `data` of `coe.yaml`."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from coe.cost import formatting
from coe.deploy.commands import Classifiers
from coe.deploy.services.deployable import missing_data
from coe.errors import Command, InvalidInput, Problem
from coe.io.data.labels import listed
from coe.ledger.input_sample import Reservoir
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.history import pin_notice
from coe.project.running import running
from coe.project.stages.inputs import data_settings
from coe.project.stages.multi_label import assumed_order
from coe.serving.cluster.ignore_file import IGNORE


def replacement_notes(project: ProjectFolder, sample: Reservoir, ignored: Sequence[str]) -> list[str]:
    """Return the notes on a change of `data`. `ignored` has the new entries of `.coeignore`."""
    notes = [f"`data` in {FILE} is now {describe_sample(sample)}. It was {data_settings(project).file}"]
    if ignored:
        notes.append(f"listed {listed(ignored)} in {IGNORE}, so that the former data still is not uploaded")
    if project.file.prevalence:
        notes.append(f"`prevalence` in {FILE} overrides the sample's class shares; remove it if they have changed")

    if notice := pin_notice(project.cache):
        return [*notes, notice]

    state = running(project)
    deploy = Command("up", "--local") if state is not None and state.where != "cluster" else Command("up")
    return [*notes, f"next: {deploy}"]


def data_keys(project: ProjectFolder, sample: Reservoir, path: Path) -> dict[str, Any]:
    """Return the keys of `data` for an exported sample, except those that name its columns."""
    settings = data_settings(project)

    # Repeated inputs are part of the traffic, so they count each time.
    data: dict[str, Any] = {"file": path.relative_to(project.folder).as_posix(), "sample": "traffic"}
    if classes := settings.classes or _classes_from_rows(project):
        data["classes"] = list(classes)
    if settings.tensors:
        data["tensors"] = [tensor.model_dump(mode="json", exclude_defaults=True) for tensor in settings.tensors]
    if sample.input_format.dtype == "record":
        data |= {"text": list(settings.text)} if settings.text else {}
    return data


def _classes_from_rows(project: ProjectFolder) -> tuple[str, ...]:
    """Return the classes or the order of labels if they were taken from the rows, which are being replaced."""
    file = project.file
    has_only_log = file.is_label_free and data_settings(project).answers is not None
    if not (file.is_multi_label or has_only_log) or missing_data(project):  # the first sample has written them
        return ()

    inputs = Classifiers(project).results.stages.inputs
    return assumed_order(project, inputs.pool) if file.is_multi_label else inputs.classes_from_log


def describe_sample(sample: Reservoir) -> str:
    """Return the size and the period of a sample, as part of a sentence."""
    period = formatting.span(sample.rows[0].at_s, sample.rows[-1].at_s)
    return f"a random sample of {len(sample.rows):,} live queries ({period})"


def with_data(text: str, data: Mapping[str, Any]) -> str:
    """Return the text of a `coe.yaml` with another value for `data`. All other lines stay as they are."""
    line = yaml.safe_dump(dict(data), default_flow_style=True, sort_keys=False, width=2**20, allow_unicode=True).strip()

    edited = text
    root = yaml.compose(text)
    for key, value in [] if root is None else root.value:
        if key.value == "data":
            edited = f"{text[: key.end_mark.index]}: {line}{text[_end_of(value) :]}"

    with suppress(yaml.YAMLError):
        if yaml.safe_load(edited) == {**yaml.safe_load(text), "data": data}:
            return edited

    remedy = f"write `data: {json.dumps(data)}`, then run: {Command('check')}"
    raise InvalidInput(Problem(f"{FILE}: data", "cannot be replaced automatically", remedy=remedy))


def _end_of(node: yaml.Node) -> int:
    """Return the end of a node's last value. The end of a block itself lies after the comments that follow it."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        last = node.value[-1]
        return _end_of(last[1] if isinstance(last, tuple) else last)
    return int(node.end_mark.index)
