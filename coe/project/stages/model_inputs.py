"""Which columns of a table a project's models read, according to their files and to `coe.yaml`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from coe.errors import CoeError
from coe.io.data.item_column import ModelInputs
from coe.io.data.labels import spelled
from coe.io.data.table_files import is_table
from coe.members.base import ANY_TEXT
from coe.members.code import fingerprint
from coe.members.own_classes import own_labels
from coe.members.shorthand import member_from
from coe.members.trained_columns import trained_columns
from coe.project.cache import ProjectCache
from coe.project.file import Data, ProjectFile
from coe.types import Member

COLUMNS_FILE = "columns.json"

ColumnNames = tuple[str, ...]


def model_inputs(
    file: ProjectFile, data: Data, folder: Path, cache: ProjectCache
) -> tuple[tuple[ColumnNames, ...], ModelInputs]:
    """Return the arguments `read_by` and `inputs` of `read_data`: the columns that are read, and the kind of input."""
    members: list[Member] = []
    columns_by_model: list[ColumnNames] = []
    with suppress(CoeError):  # invalid models are reported when they are loaded
        members = [member_from(name, entry, folder) for name, entry in file.models.items()]
        if is_table(folder / data.file):
            columns_by_model = _trained_columns(members, folder, cache)

    named_columns = [names for names in columns_by_model if names not in ((), (ANY_TEXT,))]
    by_name = any(member.columns for member in members)

    logged = tuple(map(spelled, data.logged_columns))
    labels = None
    if file.is_multi_label:
        labels = (*file.named_labels, *map(spelled, data.classes))
        with suppress(CoeError):
            labels += tuple(label for member in members for label in own_labels(member, folder))

    # `data.text` and `data.image` decide the kind of input.
    text = tuple(map(spelled, data.text))
    image = spelled(data.image or "")
    if text or image:
        input_columns = (image,) if image else text
        return (*named_columns, input_columns), ModelInputs(
            text, image, by_name=by_name, folder=folder, labels=labels, logged=logged
        )

    # Otherwise the models do.
    has_hub_model = any(member.traits.loads_hub_model for member in members)
    has_torch_module = any(member.traits.loads_torch_module for member in members)
    has_network = any(member.traits.is_network for member in members)
    has_text_model = (ANY_TEXT,) in columns_by_model
    inputs = ModelInputs(
        takes_text=not named_columns and (has_hub_model or has_text_model),
        takes_images=not named_columns and has_network and not has_text_model,
        by_name=by_name,
        folder=folder,
        labels=labels,
        logged=logged,
        keeps_integers=bool(data.tensors) or (has_torch_module if data.dtype is None else data.dtype != "float32"),
    )
    all_name_their_columns = len(named_columns) == len(members)
    read_by = tuple(named_columns) if all_name_their_columns else ()
    return read_by, inputs


def columns_of_models(file: ProjectFile, folder: Path, cache: ProjectCache) -> list[ColumnNames]:
    """Return the columns that each model was trained on, in its order; none for a model that does not name them."""
    with suppress(CoeError):  # invalid models are reported when they are loaded
        members = [member_from(name, entry, folder) for name, entry in file.models.items()]
        return _trained_columns(members, folder, cache)
    return []


def with_text_columns(member: Member, data: Data, is_record: bool) -> Member:
    """Return a Hub model with `data.text` as its `columns`, if rows have several columns. Others are unchanged.

    Rows have several columns if they hold a pair of texts, or a text beside other features.
    """
    if not member.traits.loads_hub_model or member.columns or not is_record:
        return member
    return member.model_copy(update={"columns": tuple(map(spelled, data.text))})


def _trained_columns(members: Sequence[Member], folder: Path, cache: ProjectCache) -> list[ColumnNames]:
    """Return the columns that each model was trained on. They are cached, since loading a model may take seconds."""
    inputs = {f"model {member.name}": fingerprint(member, folder) for member in members}
    return cache.get_json(
        COLUMNS_FILE, inputs, list[ColumnNames], lambda: [trained_columns(member, folder) for member in members]
    )
