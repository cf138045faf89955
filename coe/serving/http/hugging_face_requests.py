"""Reads the classification requests of Hugging Face's Inference API and of Text Embeddings Inference (TEI).

Both send ``{"inputs": ...}``, but they differ in two ways. The Inference API, at `/`, nests the labels of a single text
in another list, and takes a list of strings for a batch. TEI, at `/predict`, takes such a list for one pair.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import numpy as np

from coe.errors import InvalidInput
from coe.io.data.records import RecordReader
from coe.members.served_labels import scored_labels, scoring_member
from coe.serving.http import protocol
from coe.serving.http.image_items import PictureReader
from coe.serving.http.protocol import ObjectKeys, check_switch, refused, shown
from coe.serving.http.top_classes import validate_top_k
from coe.types import Pool
from coe.types.clients import ClientSettings

FIXED_PARAMETERS = frozenset(
    {"max_length", "padding", "batch_size", "candidate_labels", "multi_label", "hypothesis_template"}
)
"""Those that a request may only repeat. `padding` and `batch_size` change no answer, so they are ignored."""

Dialect = Literal["inference_api", "tei"]

BODY = ObjectKeys(
    required=frozenset({"inputs"}),
    optional=frozenset({"model", "parameters", "options", "truncate", "truncation_direction", "raw_scores"}),
)
PARAMETERS = ObjectKeys(optional=FIXED_PARAMETERS | {"top_k", "function_to_apply", "truncation", "return_all_scores"})
PAIR = ObjectKeys(required=frozenset({"text"}), optional=frozenset({"text_pair"}))
IMAGE_TOP_K = 5
"""The default of the image classification pipeline."""


class InvalidInputs(InvalidInput):
    """A body with `inputs` is invalid. Its error has TEI's format, also on a route that has another one."""


class TooManyInputs(InvalidInputs, protocol.TooLarge):
    """A body with `inputs` exceeds a limit."""


class NoSuchInputs(InvalidInputs):
    """The service takes neither texts nor images."""


class EmptyInputs(InvalidInputs):
    """A body's `inputs` are empty."""


@dataclass(frozen=True)
class Inputs:
    """A parsed request.

    Attributes:
        items: The inputs by id.
        is_nested: Whether the reply is a list with one list per item, instead of the only item's list.
        top_k: The most labels per item; None for all.
        may_truncate: Whether the client accepts an answer for a part of its text.
        wants_logit: Whether the scores are logits instead of their sigmoids.
        label_names: The client's name for each label, in a zero-shot call.
    """

    items: Mapping[str, np.ndarray]
    is_nested: bool
    top_k: int | None = None
    may_truncate: bool = True
    wants_logit: bool = False
    label_names: Mapping[str, str] = field(default_factory=dict)


def takes_inputs(pool: Pool) -> bool:
    """Return whether a pool's items are texts, pairs of texts or images."""
    has_text_columns = [column.type for column in pool.columns] in (["str"], ["str", "str"])
    return pool.is_text or has_text_columns or PictureReader.of(pool) is not None


@dataclass(frozen=True)
class InputsReader:
    """Reads the bodies of one route. It can be pickled, so that large ones are parsed in another process."""

    pool: Pool
    records: RecordReader | None
    fresh_ids: Iterator[str]
    max_items: int
    dialect: Dialect
    settings: ClientSettings

    def read(self, body: bytes) -> Inputs:
        """Parse a body of JSON, or an image file."""
        images = PictureReader.of(self.pool)
        if images is None or not images.is_file(body):
            return self.validate(protocol.parsed_json(body))

        items = {next(self.fresh_ids): images.item("body", body)}
        return Inputs(items, is_nested=False, top_k=IMAGE_TOP_K, wants_logit=self._wants_logit({}, {}))

    def validate(self, content: Any) -> Inputs:
        """Validate a parsed body, or raise `InvalidInputs`."""
        try:
            return self._validate(content)
        except InvalidInputs:
            raise
        except InvalidInput as error:
            kind = TooManyInputs if isinstance(error, protocol.TooLarge) else InvalidInputs
            raise kind(error.problems) from None

    def _validate(self, content: Any) -> Inputs:
        if not takes_inputs(self.pool):
            rule = "must have the key 'items' and go to /predict: `inputs` is for texts and images"
            raise NoSuchInputs(refused("body", rule).problems)

        body = BODY.check("body", content)
        parameters = PARAMETERS.check("parameters", body.get("parameters", {}))
        inputs = body["inputs"]
        if inputs in ("", []):
            raise EmptyInputs(refused("inputs", "must not be empty").problems)

        label_names = candidate_names(parameters, self.pool, self.settings)
        check_fixed_parameters(parameters, self.pool, self.settings)

        is_image = PictureReader.of(self.pool) is not None
        is_batch = self._is_batch(inputs)
        return Inputs(
            self._batch_items(inputs) if is_batch else {next(self.fresh_ids): self._item("inputs", inputs)},
            is_nested=is_batch or (self.dialect == "inference_api" and not is_image and not label_names),
            top_k=_top_k(parameters, IMAGE_TOP_K if is_image and not label_names else None),
            may_truncate=_may_truncate(body, parameters),
            wants_logit=self._wants_logit(body, parameters),
            label_names=label_names,
        )

    # --- Items --------------------------------------------------------------------------------------------------------

    def _is_batch(self, inputs: Any) -> bool:
        if not isinstance(inputs, list):
            return False
        if PictureReader.of(self.pool) is not None or not all(isinstance(value, str) for value in inputs):
            return True

        # A list of strings is one text or one pair for TEI, and for a model that reads only pairs.
        if self.dialect == "inference_api" and len(self.pool.columns) < 2:
            return True
        if len(inputs) > 2:
            raise refused("inputs", "must be a text, a pair of texts, or a batch such as [[text], [text]]")
        return False

    def _batch_items(self, inputs: list[Any]) -> dict[str, np.ndarray]:
        images = PictureReader.of(self.pool)
        max_items = self.max_items if images is None else images.max_items(self.max_items)
        protocol.check_count("inputs", len(inputs), max_items)

        return {next(self.fresh_ids): self._item(f"inputs[{number}]", value) for number, value in enumerate(inputs)}

    def _item(self, where: str, value: Any) -> np.ndarray:
        images = PictureReader.of(self.pool)
        if images is not None:
            return images.item(where, value)

        if isinstance(value, dict):
            pair = PAIR.check(where, value)
            value = [pair[key] for key in ("text", "text_pair") if key in pair]

        if self.records is not None:
            return self._record_item(where, value, self.records)
        if isinstance(value, list) and len(value) == 2:
            raise refused(where, "is a pair, but this model reads one text; write a batch as [[text], [text]]")
        return protocol.text_item(where, value)

    def _record_item(self, where: str, value: Any, records: RecordReader) -> np.ndarray:
        names = self._text_columns
        texts = value if isinstance(value, list) else [value]
        if len(texts) != len(names):
            raise refused(where, f"must have one text for each of {', '.join(names)}", shown(value))

        record = {name: protocol.checked_text(where, text) for name, text in zip(names, texts, strict=True)}
        return protocol.record_item(where, record, records)

    @property
    def _text_columns(self) -> tuple[str, ...]:
        """The columns of a pair in the order in which a transformer reads them, which need not be the table's."""
        names = tuple(column.name for column in self.pool.columns)
        orders = (member.columns for member in reversed(self.pool.members) if member.traits.loads_hub_model)
        return next((order for order in orders if set(order) == set(names)), names)

    # --- Options ------------------------------------------------------------------------------------------------------

    def _wants_logit(self, body: Mapping[str, Any], parameters: Mapping[str, Any]) -> bool:
        """Return whether scores are wanted without their sigmoid. The logits behind a softmax are not kept."""
        scorer = scoring_member(self.pool)
        function = parameters.get("function_to_apply")
        is_raw = check_switch("raw_scores", body.get("raw_scores"))

        has_logits = scorer is not None or bool(self.pool.labels)
        allowed = ["sigmoid", "none"] if has_logits else ["softmax"]
        if function is not None and function not in allowed:
            rule = f"must be {' or '.join(allowed)} for this model"
            raise refused("parameters.function_to_apply", rule, shown(function))
        if is_raw and not has_logits:
            raise refused("raw_scores", "must be false: only multi-label models and single scores have logits")

        # TEI applies a sigmoid by default. A pipeline's default depends on the model, whose entry states it.
        if function is None and is_raw is None and self.dialect == "inference_api":
            return scorer is not None and scorer.score == "raw"
        return bool(is_raw) or function == "none"


def _top_k(parameters: Mapping[str, Any], default: int | None) -> int | None:
    if check_switch("parameters.return_all_scores", parameters.get("return_all_scores")) is False:
        default = 1
    return validate_top_k("parameters.top_k", parameters.get("top_k", default))


def _may_truncate(body: Mapping[str, Any], parameters: Mapping[str, Any]) -> bool:
    direction = body.get("truncation_direction", "right")
    if direction not in ("right", "Right"):
        raise refused("truncation_direction", "must be right: the certificate covers no other", shown(direction))

    choices = [
        check_switch("truncate", body.get("truncate")),
        check_switch("parameters.truncation", parameters.get("truncation")),
    ]
    return False not in choices


def check_fixed_parameters(parameters: Mapping[str, Any], pool: Pool, settings: ClientSettings) -> None:
    """Raise `InvalidInput` if a parameter asks for other answers than the certified ones."""
    _check_equal(parameters, "max_length", settings.max_length)
    _check_equal(parameters, "hypothesis_template", settings.hypothesis)

    # In a zero-shot call, the default is a softmax over the labels, unless there is only one.
    is_multi_label = check_switch("parameters.multi_label", parameters.get("multi_label"))
    is_stated = is_multi_label is not None or "candidate_labels" in parameters
    if is_stated and len(scored_labels(pool)) > 1 and bool(is_multi_label) != bool(pool.labels):
        rule = f"must be {shown(bool(pool.labels))} for this model"
        raise refused("parameters.multi_label", rule, shown(bool(is_multi_label)))


def _check_equal(parameters: Mapping[str, Any], key: str, certified: object) -> None:
    if parameters.get(key, certified) != certified:
        allowed = "omitted" if certified is None else f"{shown(certified)} or omitted"
        raise refused(
            f"parameters.{key}", f"must be {allowed}: the certificate covers no other", shown(parameters[key])
        )


def candidate_names(parameters: Mapping[str, Any], pool: Pool, settings: ClientSettings) -> dict[str, str]:
    """Return a zero-shot call's name for each label, which is the label or its description. Other calls have none.

    Raises:
        InvalidInput: The candidates are not the served labels.
    """
    given = parameters.get("candidate_labels")
    if given is None:
        return {}

    candidates = [name.strip() for name in given.split(",")] if isinstance(given, str) else given
    described = {label: settings.descriptions.get(label, label) for label in scored_labels(pool)}
    for names in (described, {label: label for label in described}):
        if isinstance(candidates, list) and sorted(candidates, key=str) == sorted(names.values()):
            return names

    served = json.dumps(list(described.values()), ensure_ascii=False)
    raise refused("parameters.candidate_labels", f"must be the served labels {served}, in any order", shown(given))
