"""The first stage of a project of classifiers: the rows and the models that its `coe.yaml` names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path

from coe.errors import CoeError, Command, InvalidInput, Problem, Remedy, gathered
from coe.io.data.dataset import DataSet, content_hashes, positions_of, read_data
from coe.io.data.labels import listed, spelled
from coe.io.data.table_files import is_table, parts_by_content
from coe.io.storage.proposed_keys import DataKeys
from coe.members.code import fingerprint
from coe.members.deployment_entry import with_corrected_reading
from coe.members.images.options import states_geometry, with_fast_preprocessing
from coe.members.images.pixel_conventions import is_image_graph
from coe.members.inferred_options import InferredOptions
from coe.members.own_classes import own_classes
from coe.members.score_scale import infer_score_scale, is_scale_open, score_scale_note
from coe.members.shorthand import member_from
from coe.members.stated_options import with_stated_options
from coe.project.cache import digest, file_digest
from coe.project.file import FILE, Data
from coe.project.folder import ProjectFolder, location
from coe.project.keys.remedy_lines import guarantee_line, with_project_values
from coe.project.promise import Promise
from coe.project.stages import hub_models, long_texts, multi_label
from coe.project.stages.input_dtype import with_input_dtype
from coe.project.stages.input_options import infer_input_options, with_input_options
from coe.project.stages.log_classes import classes_in_log
from coe.project.stages.model_classes import label_names, with_model_classes
from coe.project.stages.model_inputs import model_inputs, with_text_columns
from coe.project.stages.round_files import StoredRound, stored_round
from coe.project.stages.unstated_keys import refuse_unstated_keys
from coe.types import BEST, Member, Pool
from coe.types.notes import Note, with_code
from coe.types.pool import Column, ScoreScale
from coe.types.tables import PredictionTable
from coe.types.token_limits import TokenLimit

REFERENCE_CLASSES_FILE = "reference-classes.json"
TRIAL_ROWS = 64
"""The rows on which a function is tried, to see whether it returns probabilities or scores."""


class Inputs:
    """A project's rows and models, read and validated on first use.

    Args:
        project: The project.
        load_rows: Returns the rows. By default they are read from the file that `data` names.
        no_classes_problem: Gets the name of a reference model that provides no class names for unlabeled rows, and
            returns the error to report. The default recommends `data.classes`.
        labeled: The inputs of the same models with labeled rows, if `load_rows` returns unlabeled ones. The
            preprocessing of images is then taken from there.
    """

    def __init__(
        self,
        project: ProjectFolder,
        load_rows: Callable[[], DataSet] | None = None,
        no_classes_problem: Callable[[str], Problem] | None = None,
        labeled: Inputs | None = None,
    ) -> None:
        self._labeled = labeled
        self._has_classes_from_log = False
        self._project = project
        self._reads_data_file = load_rows is None
        self._load_rows = load_rows or partial(read_rows, project)
        self._no_classes_problem = no_classes_problem or partial(_no_classes_problem, project)

    @cached_property
    def rows(self) -> DataSet:
        """All rows with their splits, except duplicates, rows that a model was trained on, and rejected texts."""
        rows = self._file_rows
        if self._project.file.is_multi_label:
            rows = multi_label.in_sets(self._project, self._configured_pool, rows)
        if self.token_limits:
            rows = long_texts.without_long_rows(self._project, rows, self.token_limits)
        return rows

    @cached_property
    def round(self) -> StoredRound | None:
        """The retraining round whose sample the rows are, if any. It has further rows for the students."""
        return stored_round(self._project) if self._reads_data_file else None

    @cached_property
    def _file_rows(self) -> DataSet:
        file = self._project.file
        settings = data_settings(self._project)
        rows = with_input_dtype(self._project, settings, self._load_rows())
        if self.round is not None and _names(rows.columns) == _names(self.round.settings.columns):
            rows = replace(rows, columns=self.round.settings.columns)

        if file.is_label_free or file.is_multi_label:
            return rows
        if settings.classes:
            return rows.in_classes(tuple(map(spelled, settings.classes)))
        return with_model_classes(self._project, settings, rows)

    @cached_property
    def pool(self) -> Pool:
        """The models of `coe.yaml`, with the data's classes and input format. It has no students."""
        pool = with_input_options(self._configured_pool, self._input_options)
        members = tuple(with_corrected_reading(member, pool) for member in pool.members)
        pool = pool.model_copy(update={"members": members, "token_limits": self.token_limits})

        refuse_unstated_keys(self._project, pool, self.rows)
        return pool

    @property
    def classes_from_log(self) -> tuple[str, ...]:
        """The classes if they were taken from the log's replies, or else none."""
        classes = self._configured_pool.classes
        return classes if self._has_classes_from_log else ()

    @cached_property
    def token_limits(self) -> tuple[TokenLimit, ...]:
        """The lengths above which `long_texts` rejects a text."""
        if not long_texts.is_configured(self._project.file):
            return ()  # so that the rows can be read without the models
        return long_texts.token_limits(self._project, self._configured_pool)

    @cached_property
    def _input_options(self) -> dict[str, InferredOptions]:
        pool = self._configured_pool
        has_image_graph = any(is_image_graph(member, pool) for member in pool.members)
        if self._labeled is not None and (pool.is_pixels or has_image_graph):
            return self._labeled._input_options
        return infer_input_options(self._project, pool, self.rows)

    @cached_property
    def _configured_pool(self) -> Pool:
        """The pool without inferred input options."""
        project = self._project
        is_label_free = project.file.is_label_free

        # Problems in the data and in all models are reported together.
        parse_models = [
            partial(member_from, name, entry, project.folder) for name, entry in project.file.models.items()
        ]
        rows, *members = gathered(lambda: self._file_rows, *parse_models)
        assert rows.found is not None
        if rows.is_picture and project.file.preprocessing == "fast":
            members = [with_fast_preprocessing(member) for member in members]
        if not (rows.is_picture or rows.found.has_images):
            members = [_with_pipelined_tokenization(member) for member in members]

        members = [long_texts.with_long_texts(member, project.file, is_text=rows.is_text) for member in members]

        settings = data_settings(project)
        labels = () if project.file.is_multi_label else rows.classes or ()
        data_classes = tuple(map(spelled, settings.classes)) or labels
        members = [with_stated_options(member, project.folder, data_classes) for member in members]

        if settings.answers is not None:
            members = _with_logged_reference(project, members)
        elif self.round is not None:
            members = [_as_in_round(member, self.round) for member in members]
        has_own_classes = is_label_free or project.file.is_multi_label
        pool = Pool(
            name=project.name,
            classes=("0", "1") if has_own_classes else label_names(rows),  # a placeholder for now
            input_shape=rows.x.shape[1:],
            input_dtype=_input_dtype(rows),
            is_pixels=not rows.is_picture and rows.found.has_images,
            columns=rows.columns,
            tensors=settings.tensors,
            ignored_columns=rows.found.other_columns if rows.columns else (),
            members=tuple(with_text_columns(member, settings, bool(rows.columns)) for member in members),
        )
        if project.file.is_multi_label:
            return multi_label.with_labels(project, pool, rows)

        pool = pool.model_copy(update={"members": tuple(self._with_score_scale(m, pool) for m in pool.members)})
        if is_label_free:
            return pool.model_copy(update={"classes": self._classes_without_labels(pool)})
        return hub_models.with_extra_classes(pool, project.folder, project.cache)

    @cached_property
    def rows_fingerprint(self) -> str:
        """The fingerprint of the data files and of the options for reading them."""
        project = self._project
        settings = data_settings(project)
        summary = self.rows.found

        parts: list[object] = [settings.fingerprint()]
        for root in project.data_files:
            for path in _files_under(root):
                parts += [file_digest(path), *path.relative_to(root).parts]  # in a folder, the path holds the label
            parts += parts_by_content(root)  # results from before such parts were read do not cover their rows

        if summary is not None:
            parts += summary.unread  # rows that differ only in unread columns are duplicates
            if summary.has_images and is_table(project.folder / settings.file):
                parts.extend(content_hashes(self.rows.x))  # the table may hold only the images' paths
            if self.rows.is_picture and any(map(_decodes_images, self._configured_pool.members)):
                parts.append("image files")  # images of one size are otherwise pixels, which have other splits
        has_model_classes = (
            summary is not None and not settings.classes and len(self.rows.classes or ()) > summary.classes
        )
        if project.file.is_multi_label or has_model_classes:
            parts += self.rows.classes or ()
        if self.rows.x.dtype.kind in "iu":
            parts.append(self.rows.x.dtype.name)
        parts += [limit.model_dump_json() for limit in self.token_limits]
        return digest(*parts)

    def complete(self, table: PredictionTable) -> PredictionTable:
        """Add what the data file says about the rows of some predictions, beyond their classes."""
        if self._project.file.is_multi_label:
            table = multi_label.with_exact_sets(self._project, self.pool, self._file_rows, table)
        if self.rows.blocks is not None:
            table = replace(table, blocks=self.rows.blocks[positions_of(table.items, self.rows)])
        return replace(table, duplicates=self.rows.duplicates) if self.rows.duplicates else table

    def notes(self) -> list[Note]:
        """Return the warnings about the data, and about the options that were inferred."""
        return [*self._data_notes(), *self.long_row_notes(self.pool.members), *self.input_option_notes()]

    def _data_notes(self) -> Iterator[Note]:
        project = self._project

        for member in self.pool.members:
            if member.score and is_scale_open(
                member_from(member.name, project.file.models[member.name], project.folder)
            ):
                yield from with_code("assumed_score_scale", [score_scale_note(member, project.folder)])
        if classes := self.classes_from_log:
            yield Note(
                "classes_from_log",
                f"The {len(classes):,} classes come from the log: {listed(classes)}. The service "
                "gives no other answer. If one is missing or wrong, or the model needs another order, list them in "
                "`data.classes`.",
            )
        if self.pool.labels:
            yield from multi_label.label_notes(project, self.pool, self._file_rows)
        if project.file.is_label_free and project.file.prevalence and (self.rows.y >= 0).any():
            yield Note(
                "prevalence_without_labels",
                "With `differs`, `prevalence` weights rows by the reference model's answers, and not by their labels. "
                "If you oversampled rows by label, the certificate may not hold: use `accuracy` instead.",
            )

    def long_row_notes(self, members: Sequence[Member]) -> Iterator[Note]:
        """Yield the notes on the rows that exceed these models' token limits."""
        return long_texts.long_row_notes(self._project, self.pool, members, self.rows.x, self.rows_fingerprint)

    def max_length(self, member: Member) -> int | None:
        """Return the tokens that a transformer reads at once, or None if the items are no texts."""
        return long_texts.max_length(self._project, self.pool, member, self.rows.x, self.rows_fingerprint)

    def input_option_notes(self) -> list[Note]:
        """Return the notes about input options that were inferred, or that remain a guess."""
        return list(with_code("assumed_input_option", (inferred.note for inferred in self._input_options.values())))

    def _with_score_scale(self, member: Member, pool: Pool) -> Member:
        """Fill in the key `score` of a model with one output. The result is cached, since loading it may be slow."""
        if not is_scale_open(member):
            return member

        folder = self._project.folder
        scale = self._project.cache.get_json(
            f"score-scales/{digest(member.name)[:16]}.json",
            {"model": fingerprint(member, folder)},
            ScoreScale | None,
            lambda: infer_score_scale(member, pool, folder, self._file_rows.x[:TRIAL_ROWS]),
        )
        return member.model_copy(update={"score": scale})

    def _classes_without_labels(self, pool: Pool) -> tuple[str, ...]:
        """Return the class names from `data.classes`, or else from the reference model or its log."""
        project = self._project
        configured = data_settings(project).classes
        if configured:
            return tuple(map(spelled, configured))

        reference = pool.members[-1] if project.file.reference == BEST else pool.member(project.file.reference)
        classes = self._classes_of(reference, pool)

        # If the model only numbers its classes, the labels that some rows have may name them.
        labels = self._file_rows.classes or ()
        if all(name.isdecimal() for name in classes) and len(labels) >= max(2, len(classes)):
            classes = labels

        cells = self._file_rows.logged
        if len(classes) < 2 and reference.logged == "answers" and cells is not None:
            classes = classes_in_log(cells[:, 0])
            self._has_classes_from_log = True

        if len(classes) < 2:
            raise InvalidInput(self._no_classes_problem(reference.name))
        return classes

    def _classes_of(self, member: Member, pool: Pool) -> tuple[str, ...]:
        """Return the class names that a model provides. They are cached, since loading it may be slow."""
        folder = self._project.folder
        names = self._project.cache.get_json(
            REFERENCE_CLASSES_FILE,
            {"model": fingerprint(member, folder)},
            list[str],
            lambda: list(own_classes(member, pool, folder, self._file_rows.x[:2])),
        )
        return tuple(names)


def read_rows(project: ProjectFolder) -> DataSet:
    """Read the file that `data` names, and split its rows for search and certification."""
    settings = data_settings(project)
    step = f"reading {settings.file}"
    project.progress(step, 0, 1)

    read_by, inputs = model_inputs(project.file, settings, project.folder, project.cache)
    read = partial(
        read_data,
        project.folder / settings.file,
        label=settings.label,
        sample=settings.sample if "sample" in settings.model_fields_set else None,
        trained_on=[project.folder / name for name in settings.trained_on],
        read_by=read_by,
        inputs=replace(inputs, may_read_time=settings.time is not None and _has_opaque_model(project)),
        time=settings.time,
        as_files=models_read_image_files(project),
        group=settings.group,
        needs_labels=not project.file.is_label_free,
    )
    try:
        rows = read()
    except InvalidInput as error:
        problems = [replace(problem, remedy=with_project_values(problem.remedy, project)) for problem in error.problems]
        raise type(error)(problems) from None

    project.progress(step, 1, 1)
    return rows


def _has_opaque_model(project: ProjectFolder) -> bool:
    """Return whether a function or a remote model gets whole rows, of which it may read any column."""
    with suppress(CoeError):  # `Inputs.pool` reports invalid models
        members = [member_from(name, entry, project.folder) for name, entry in project.file.models.items()]
        return any(member.traits.calls_function or member.traits.is_remote for member in members)
    return False


def models_read_image_files(project: ProjectFolder) -> bool:
    """Return whether the models get image files, even if all images have one size."""
    with suppress(CoeError):  # `Inputs.pool` reports invalid models
        members = [member_from(name, entry, project.folder) for name, entry in project.file.models.items()]
        return hub_models.all_read_image_files(members) or any(map(_decodes_images, members))
    return False


def _decodes_images(member: Member) -> bool:
    return states_geometry(member) or member.preprocess is not None


def data_settings(project: ProjectFolder) -> Data:
    """Return the `data` key, or raise `InvalidInput` if it is missing."""
    if project.file.data is None:
        remedy = "specify a file of labeled rows that no model was trained on: `data: rows.csv`"
        raise _missing_key(project, "data", remedy)
    return project.file.data


def promise_settings(project: ProjectFolder) -> Promise:
    """Return the `promise` key, or raise `InvalidInput` if it is missing."""
    if project.file.promise is None:
        remedy = "add it: `promise: {accuracy: within 1% of best, p99: 200 ms, load: 100/s}`"
        raise _missing_key(project, "promise", remedy)
    return project.file.promise


def _missing_key(project: ProjectFolder, key: str, remedy: str) -> InvalidInput:
    if project.file.routes:
        rule = "describes an LLM gateway, not classifiers"
        return InvalidInput(Problem(location(project), rule, remedy=f"list its routes with `{Command('check')}`"))
    return InvalidInput(Problem(location(project, key), "is missing", remedy=remedy))


def _no_classes_problem(project: ProjectFolder, model: str) -> Problem:
    keys = DataKeys(file=data_settings(project).file, classes=["first", "second"])
    rule = f"must list the classes, because the rows have no labels and {model} does not provide class names"
    remedy = Remedy("write ", keys, ", in the model's order")
    return Problem(location(project, "data"), rule, remedy=with_project_values(remedy, project))


def _with_logged_reference(project: ProjectFolder, members: Sequence[Member]) -> list[Member]:
    """Mark the reference model as the one whose outputs `data.answers` holds."""
    where = location(project, "data.answers")
    reference = next((member for member in members if member.name == project.file.reference), None)
    if reference is None:
        line = guarantee_line(project.file, is_label_free=project.file.is_label_free)
        raise InvalidInput(Problem(where, "needs a guarantee that names the logged model", remedy=f"write `{line}`"))

    kind = "answers" if isinstance(data_settings(project).answers, str) else "scores"
    if project.file.is_multi_label:
        raise InvalidInput(Problem(where, "does not support `multi_label`", remedy="remove this key"))
    if reference.traits.is_chat and kind == "scores":
        rule = f"must be one column of replies, because {reference.name} returns no probabilities"
        raise InvalidInput(Problem(where, rule, remedy="write `answers: COLUMN`"))
    if reference.score is not None:
        raise InvalidInput(Problem(where, "does not support a model with one raw score", remedy="remove this key"))
    return [member.model_copy(update={"logged": kind}) if member is reference else member for member in members]


def _names(columns: Sequence[Column]) -> list[str]:
    return [column.name for column in columns]


def _as_in_round(member: Member, stored: StoredRound) -> Member:
    is_reference = member.name == stored.settings.reference
    return member.model_copy(update={"logged": stored.settings.logged}) if is_reference else member


def _with_pipelined_tokenization(member: Member) -> Member:
    return member.model_copy(update={"tokenization": "pipelined"}) if member.traits.loads_hub_model else member


def _input_dtype(rows: DataSet) -> str:
    if rows.columns:
        return "record"
    if rows.is_text:
        return "text"
    return "picture" if rows.is_picture else rows.x.dtype.name


def _files_under(path: Path) -> list[Path]:
    """Return the file itself, or all files below a folder in a fixed order."""
    if not path.exists():
        remedy = f"correct the path, which is relative to the folder of {FILE}"
        raise InvalidInput(Problem(str(path), "does not exist", remedy=remedy))
    if path.is_file():
        return [path]
    return sorted(child for child in path.rglob("*") if child.is_file())
