"""`coe sample`: exports the service's sample of inputs, and makes it the project's data."""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml

from coe.data.labels import listed
from coe.deploy.ignore_file import IGNORE
from coe.deploy.local_cluster import default_address
from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.ledger.input_sample import Reservoir, merge_reservoirs, read_sample_files
from coe.ledger.sums_file import replace_file
from coe.project.classifiers.kind import Classifiers
from coe.project.classifiers.live.former_data import ignore_former_data
from coe.project.classifiers.live.label_file import read_class_names
from coe.project.classifiers.live.refutation import serves_cascade_without_alert
from coe.project.classifiers.live.sample_shortfall import Shortfall, expected_shortfall, observed_shortfall
from coe.project.classifiers.live.sample_table import LAST_EXPORT, last_export, write_sample
from coe.project.classifiers.stages.inputs import data_settings
from coe.project.classifiers.stages.multi_label import assumed_order
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.kind import Output
from coe.project.on_cluster import LEDGER, collect, remote_ledger
from coe.project.project_data import EXPORTS, ProjectData
from coe.project.running import running
from coe.report import formatting
from coe.storage import files
from coe.storage.permissions import private_folder


def export_sample(project: ProjectFolder) -> Output:
    """Write the service's current sample as a data file."""
    sample = _current_sample(project)
    path, _ = _write_export(project, sample, labels=None)
    replace_file(project.cache.path(LAST_EXPORT), sample.to_bytes())

    step = str(Command("sample", "--recertify"))
    if not project.file.is_label_free:
        step = f"write their labels to labels.csv, as id,label. Then: {step} --labels labels.csv"
    return Output(verbatim=str(path), notes=[f"wrote {_describe(sample)}", f"next: {step}"])


def recertify(project: ProjectFolder, labels_path: Path | None) -> Output:
    """Replace the project's data with the sample, and check the project. If that fails, `coe.yaml` stays as it was.

    So it does if the sample is too small for the guarantee, unless a drift alert shows that the data is outdated.

    Raises:
        InvalidInput: There is no sample, the guarantee needs groups, or labels are missing.
    """
    settings = data_settings(project)
    if settings.group is not None:
        rule = "cannot be certified on the sample, because the service does not know a query's group"
        remedy = f"add the groups to the rows of `{Command('sample')}`, and name that file in `data`"
        raise InvalidInput(Problem(f"{FILE}: data.group", rule, settings.group, remedy))

    sample, labels = _sample_to_certify(project, labels_path)
    path, columns = _write_export(project, sample, labels)

    with suppress(Unavailable):
        collect(project)  # for the audits of the served plan

    current = Classifiers(project).results
    may_keep_data = not sample.restarted_s and serves_cascade_without_alert(project)
    if may_keep_data and (shortfall := expected_shortfall(current.stages, len(sample.rows), labels)):
        return _kept_data(sample, shortfall, path)

    former = current.list_data()
    with ExitStack() as rollback:
        rollback.callback((project.folder / FILE).write_bytes, (project.folder / FILE).read_bytes())
        changed = _replace_data(project, _data_keys(project, sample, path) | columns)

        output = changed.check()
        if may_keep_data and (shortfall := observed_shortfall(changed.results.stages, len(sample.rows))):
            return _kept_data(sample, shortfall, path)
        if output.failure is not None:
            return replace(output, notes=[f"{FILE} is unchanged. The sample is in {path}"])
        rollback.pop_all()

    return replace(output, notes=_finish_replacement(project, sample, former))


def _kept_data(sample: Reservoir, shortfall: Shortfall, path: Path) -> Output:
    rows = shortfall.advised_rows
    text = (
        f"The sample of {len(sample.rows):,} queries is too small to certify {shortfall.purpose}: it needs about "
        f"{rows:,} rows. No drift alert has fired, so the current data and its certificate are kept."
    )
    step = "wait for more queries"
    if rows > sample.max_rows:
        step = f"set `service.ledger.input_rows` to {rows}, run `{Command('up')}`, and {step}"
    return Output(text, notes=[f"{FILE} is unchanged. The sample is in {path}", f"next: {step}"])


def _finish_replacement(project: ProjectFolder, sample: Reservoir, former: ProjectData) -> list[str]:
    """Keep the former data out of uploads, and return the notes on what has changed."""
    notes = [f"`data` in {FILE} is now {_describe(sample)}. It was {data_settings(project).file}"]
    if ignored := ignore_former_data(former):
        notes.append(f"listed {listed(ignored)} in {IGNORE}, so that the former data still is not uploaded")
    if project.file.prevalence:
        notes.append(f"`prevalence` in {FILE} overrides the sample's class shares; remove it if they have changed")

    state = running(project)
    deploy = Command("up", "--local") if state is not None and state.where != "cluster" else Command("up")
    return [*notes, f"next: {deploy}"]


def _data_keys(project: ProjectFolder, sample: Reservoir, path: Path) -> dict[str, Any]:
    settings = data_settings(project)

    # Repeated inputs are part of the traffic, so they count each time.
    data: dict[str, Any] = {"file": path.relative_to(project.folder).as_posix(), "sample": "traffic"}
    if classes := settings.classes or _labels_from_rows(project):
        data["classes"] = list(classes)
    if sample.input_format.dtype == "record":
        data |= {"text": list(settings.text)} if settings.text else {}
    return data


def _labels_from_rows(project: ProjectFolder) -> tuple[str, ...]:
    """Return the order of a multi-label model's outputs if it was taken from the rows, which are being replaced."""
    if not project.file.is_multi_label:
        return ()
    return assumed_order(project, Classifiers(project).results.stages.inputs.pool)


# --- The sample ---


def _current_sample(project: ProjectFolder) -> Reservoir:
    """Merge the samples of all routers."""
    now_s = time.time()
    contents = _sample_files(project, now_s)
    by_name = {Path(path).name: Reservoir.from_bytes(content, path) for path, content in contents.items()}

    sample = merge_reservoirs(by_name.values(), now_s)
    if sample is not None and sample.rows:
        return sample

    if not project.file.service.ledger.input_rows:
        remedy = f"set it to 10000, run `{Command('up')}`, and wait for queries"
        raise InvalidInput(Problem(f"{FILE}: service.ledger.input_rows", "must be set to sample inputs", "0", remedy))

    remedy = "wait for queries: the sample is saved periodically, and restarts when a drift alert fires"
    raise InvalidInput(Problem(str(project.folder), "has no recent sample of inputs", remedy=remedy))


def _sample_files(project: ProjectFolder, now_s: float) -> dict[str, bytes]:
    """Read the routers' files from the service's cluster, or else from this machine."""
    state = running(project)
    if state is not None and state.where == "cluster":
        return _fetch(project, state.address)

    if state is None and (address := default_address()) is not None:
        try:
            if contents := _fetch(project, address):
                return contents
        except Unavailable:
            if address == os.environ.get("RAY_ADDRESS"):
                raise

    in_home = read_sample_files(Path(remote_ledger(project)).expanduser(), now_s)
    return in_home | read_sample_files(project.cache.path(LEDGER), now_s)


def _fetch(project: ProjectFolder, address: str) -> dict[str, bytes]:
    from coe.deploy.connection import connected
    from coe.deploy.input_samples import fetch_sample_files  # imports Ray

    with connected(address):
        return fetch_sample_files(remote_ledger(project))


def _sample_to_certify(project: ProjectFolder, labels_path: Path | None) -> tuple[Reservoir, list[str] | None]:
    """Return the sample with its labels. It must have all of them, since they may not be missing at random."""
    if project.file.is_label_free:
        if labels_path is not None:
            raise InvalidInput(Problem("--labels", "is not used with `promise.differs`", str(labels_path), "remove it"))
        return _current_sample(project), None

    if labels_path is None:
        remedy = f"run `{Command('sample')}`, label its rows, and pass them with `--labels labels.csv`"
        raise InvalidInput(Problem("--recertify", "needs labels, because the guarantee is on accuracy", remedy=remedy))

    labels = read_class_names(labels_path, Classifiers(project).results.pool)
    sample = last_export(project) or _current_sample(project)

    if unlabeled := [row.query_id for row in sample.rows if row.query_id not in labels]:
        rule = f"lacks {len(unlabeled):,} of the {len(sample.rows):,} sampled queries, so the rest is no random sample"
        remedy = "label them too; `service.ledger.input_rows` sets the size of later samples"
        raise InvalidInput(Problem(str(labels_path), rule, f"no label for {unlabeled[0]}", remedy))
    return sample, [labels[row.query_id] for row in sample.rows]


def _write_export(project: ProjectFolder, sample: Reservoir, labels: list[str] | None) -> tuple[Path, dict[str, str]]:
    """Write a sample to `.coe`, and delete the earlier exports that `data` does not name."""
    project.cache.make_folder()
    exports = private_folder(project.cache.path(EXPORTS))

    in_use = {folder for path in project.data_files for folder in path.resolve().parents}
    for folder in exports.iterdir():
        if folder.is_dir() and folder.resolve() not in in_use:
            shutil.rmtree(folder)

    name = time.strftime("%Y%m%dT%H%M%S", time.gmtime())
    while (exports / name).exists():
        name += "+"

    features = Classifiers(project).results.stages.inputs.rows.features
    return write_sample(exports / name, sample, labels, features, data_settings(project).time)


def _describe(sample: Reservoir) -> str:
    period = formatting.span(sample.rows[0].at_s, sample.rows[-1].at_s)
    return f"a random sample of {len(sample.rows):,} live queries ({period})"


# --- The project's files ---


def _replace_data(project: ProjectFolder, data: Mapping[str, Any]) -> Classifiers:
    """Write `data` to `coe.yaml`, and open the changed project."""
    path = project.folder / FILE
    files.write_text(path, _with_data(files.read_text(path), data))
    return Classifiers(ProjectFolder(project.folder, project.progress, project.go_on))


def _with_data(text: str, data: Mapping[str, Any]) -> str:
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
