"""The table of every model's recorded outputs, from which all offline results are computed."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.types.base import BoolArray, Classes, FloatArray, IntArray, Probabilities, Tokens
from coe.types.sizes import ItemSizes
from coe.types.strata import Strata
from coe.types.tables.batches import Outputs
from coe.types.tables.duplicates import CountedOnce, Sample
from coe.types.tables.splits import group_caps
from coe.types.tables.validation import table_problems


@dataclass(frozen=True)
class PredictionTable:
    """The outputs of every model on the same n items, with their labels. All offline results are computed from it.

    Attributes:
        members: Model names, in column order.
        classes: Class names. For free text, every normalized answer that occurs.
        items: Unique item ids, shape (n,).
        labels: True class indices, shape (n,).
        splits: The split of each item, one of `SPLITS`, shape (n,).
        answers: Predicted class indices, `MISSING_VOTE` or `ABSTAINED`, shape (n, models).
        probs: float32 probabilities of shape (n, models, classes), or None. With `top`, the shape is (n, models, k),
            for the k most probable classes in descending order.
        sources: By model, the fingerprint of its code and weights, or the source of its imported outputs.
        top: The class of each entry of `probs`, shape (n, models, k), or None if `probs` covers every class.
        tokens: Prompt and completion tokens of each call, shape (n, models, 2), or None if calls are not priced per
            token.
        content: A hash of each item's input, shape (n,), or None if unknown.
        sample: ``distinct`` if every input occurs once, or ``traffic`` for a sample of real traffic with duplicates.
        prevalence: Class shares in production; empty if they match the sample.
        groups: The group of each item, such as its patient, shape (n,), or None if items are independent. Each group
            belongs to one split.
        caps: The `group_caps` of the groups outside the certification split, set by `split`; empty in a complete table.
        sizes: The length and the tokens of each item, or None if they are unknown or about equal. Plans price each tier
            on the sizes of the items that reach it. They are not stored, and are no part of the fingerprint.
        true_sets: Whether each item has each label, shape (n, labels), if the classes do not list all true sets.
        blocks: The block in time of each certification item and -1 for the others, shape (n,), or None without times.
        duplicates: The number of dropped duplicates by item id, if nobody has said whether they count. They are not
            stored, and are no part of the fingerprint.

    >>> predictions = coe.open(".").predictions()
    >>> predictions.answers.shape, predictions.probs.shape
    ((3000, 4), (3000, 4, 2))
    """

    members: tuple[str, ...]
    classes: tuple[str, ...]
    items: NDArray[np.str_]
    labels: IntArray
    splits: NDArray[np.str_]
    answers: IntArray
    probs: Probabilities | None = None
    sources: dict[str, str] = field(default_factory=dict)
    top: Classes | None = None
    tokens: Tokens | None = None
    content: NDArray[np.str_] | None = None
    sample: Sample = "distinct"
    prevalence: Mapping[str, float] = field(default_factory=dict)
    groups: NDArray[np.str_] | None = None
    caps: tuple[int, ...] = ()
    sizes: ItemSizes | None = None
    true_sets: BoolArray | None = None
    blocks: IntArray | None = None
    duplicates: Mapping[str, int] | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        problems = table_problems(self)
        if problems:
            raise InvalidInput(problems)

        arrays = (
            self.items,
            self.labels,
            self.splits,
            self.answers,
            self.probs,
            self.top,
            self.tokens,
            self.content,
            self.groups,
        )
        for array in arrays:
            if array is not None:
                array.flags.writeable = False

    def __len__(self) -> int:
        return len(self.items)

    def columns(self, members: Sequence[str]) -> list[int]:
        """Return the column indices of models.

        Args:
            members: Model names.

        Raises:
            InvalidInput: A model is not in the table.
        """
        unknown = [member for member in members if member not in self.members]
        if unknown:
            remedy = f"run these models on the same items; the table has: {', '.join(self.members)}"
            raise InvalidInput(Problem("predictions", f"no predictions for {', '.join(unknown)}", remedy=remedy))

        return [self.members.index(member) for member in members]

    @cached_property
    def strata(self) -> Strata | None:
        """The strata that reweight the items to `prevalence`, or None if no reweighting is needed."""
        return Strata.of(self.labels, self.classes, self.prevalence) if self.prevalence else None

    @cached_property
    def group_numbers(self) -> IntArray:
        """The group index of each item, from 0. Without `groups`, each item is its own group."""
        if self.groups is None:
            return np.arange(len(self))

        _, group_index = np.unique(self.groups, return_inverse=True)
        return group_index

    @property
    def group_count(self) -> int:
        """The number of groups."""
        return int(self.group_numbers.max()) + 1

    @cached_property
    def _caps(self) -> tuple[int, ...]:
        """The `group_caps` of the groups outside the certification split, also after `split` has removed them."""
        if self.caps or self.groups is None:
            return self.caps

        is_outside = self.splits != "certification"
        return group_caps(self.groups[is_outside], self.labels[is_outside], len(self.classes))

    def max_group_rows(self, classes: Sequence[int] | None = None) -> int:
        """Return the cap on a group's weight in a certificate, in rows.

        The cap must not depend on the certification split, so it is the size of the largest group in the other splits.

        Args:
            classes: Count only rows with these class indices. Defaults to all rows.

        Raises:
            InvalidInput: There are no groups outside the certification split.
        """
        *class_caps, largest_group = self._caps
        if not largest_group:
            rule = "needs groups outside the certification split to determine the maximum group size"
            raise InvalidInput(Problem("predictions", rule, remedy="put some groups into the calibration split"))

        if classes is None:
            return largest_group

        # If the other splits have no rows of these classes, only the general cap applies.
        cap = sum(class_caps[label] for label in classes)
        return min(cap, largest_group) if cap else largest_group

    @property
    def weights(self) -> FloatArray:
        """The weight of each item under the production prevalence, with mean 1."""
        return np.ones(len(self)) if self.strata is None else self.strata.weights

    def mean(self, values: FloatArray | BoolArray) -> float:
        """Return a mean weighted by the production prevalence.

        Args:
            values: One value per item.
        """
        if self.strata is None:
            return float(values.mean())
        return float((values * self.weights).mean())

    @property
    def top_k(self) -> int | None:
        """The number of stored probabilities per output, or None if all or none are stored."""
        return None if self.top is None else self.top.shape[2]

    def outputs(self, members: Sequence[str]) -> Outputs:
        """Return the outputs of some models for every item.

        Args:
            members: Model names, in the order of the result's columns.
        """
        columns = self.columns(members)
        return Outputs(
            answers=self.answers[:, columns],
            probs=None if self.probs is None else self.probs[:, columns],
            top=None if self.top is None else self.top[:, columns],
            classes=len(self.classes),
            texts=self.classes,
        )

    def rows(self, mask: BoolArray | IntArray) -> PredictionTable:
        """Return a table with a subset of the items.

        Args:
            mask: A boolean mask, or the positions of the items to keep.
        """
        return replace(
            self,
            items=self.items[mask],
            labels=self.labels[mask],
            splits=self.splits[mask],
            answers=self.answers[mask],
            probs=None if self.probs is None else self.probs[mask],
            top=None if self.top is None else self.top[mask],
            tokens=None if self.tokens is None else self.tokens[mask],
            content=None if self.content is None else self.content[mask],
            groups=None if self.groups is None else self.groups[mask],
            sizes=None if self.sizes is None else self.sizes.rows(mask),
            true_sets=None if self.true_sets is None else self.true_sets[mask],
            blocks=None if self.blocks is None else self.blocks[mask],
        )

    def as_in_service(self) -> tuple[IntArray, PredictionTable]:
        """Resample the items to match the production prevalence.

        Returns:
            The positions of the sampled items, and a table of the same size that holds them under new ids.
        """
        positions = np.arange(len(self)) if self.strata is None else self.strata.as_in_service()
        return positions, self.resampled(positions)

    def resampled(self, positions: IntArray) -> PredictionTable:
        """Return a table that holds some items under new ids, each with the weight 1.

        Args:
            positions: The position of each item, which may repeat.
        """
        return replace(
            self,
            items=np.arange(len(positions)).astype(np.str_),
            labels=self.labels[positions],
            splits=self.splits[positions],
            answers=self.answers[positions],
            probs=None if self.probs is None else self.probs[positions],
            top=None if self.top is None else self.top[positions],
            tokens=None if self.tokens is None else self.tokens[positions],
            content=None,
            prevalence={},
            groups=None,
            caps=(),
            blocks=None,
            duplicates=None,
            sizes=None if self.sizes is None else self.sizes.rows(positions),
            true_sets=None if self.true_sets is None else self.true_sets[positions],
        )

    def distinct(self) -> PredictionTable:
        """Return the table without duplicate inputs, as `CountedOnce` defines; unchanged if `content` is None."""
        if self.content is None:
            return replace(self, sample="distinct")

        unique = CountedOnce.of(self.content, self.labels, self.splits, self.groups)
        first_copies = replace(self, sample="traffic").rows(unique.rows)
        return replace(first_copies, labels=unique.labels, splits=unique.splits, sample="distinct")

    def only(self, members: Sequence[str]) -> PredictionTable:
        """Return a table with a subset of the models.

        Args:
            members: The models to keep, in order.
        """
        columns = self.columns(members)
        return replace(
            self,
            members=tuple(members),
            answers=self.answers[:, columns],
            probs=None if self.probs is None else self.probs[:, columns],
            top=None if self.top is None else self.top[:, columns],
            tokens=None if self.tokens is None else self.tokens[:, columns],
            sources={member: source for member, source in self.sources.items() if member in members},
        )

    def beside(self, other: PredictionTable) -> PredictionTable:
        """Join this table with another one's models.

        If only one table has probabilities, the other one's answers get probability 1.

        Args:
            other: A table with the same items.

        Raises:
            ValueError: The items differ, or a table stores only the top k probabilities.
        """
        if not np.array_equal(self.items, other.items) or self.top is not None or other.top is not None:
            raise ValueError("joined tables need the same items, and probabilities for all classes")

        probs = None
        if self.probs is not None or other.probs is not None:
            probs = np.concatenate([self._probs_or_one_hot(), other._probs_or_one_hot()], axis=1)

        tokens = None
        if self.tokens is not None or other.tokens is not None:
            tokens = np.concatenate([self._tokens_or_zeros(), other._tokens_or_zeros()], axis=1)

        return replace(
            self,
            members=(*self.members, *other.members),
            answers=np.concatenate([self.answers, other.answers], axis=1),
            probs=probs,
            tokens=tokens,
            sources={**self.sources, **other.sources},
        )

    def _probs_or_one_hot(self) -> Probabilities:
        if self.probs is not None:
            return self.probs

        one_hot: Probabilities = (self.answers[:, :, None] == np.arange(len(self.classes))).astype(np.float32)
        return one_hot

    def _tokens_or_zeros(self) -> Tokens:
        if self.tokens is not None:
            return self.tokens
        return np.zeros((*self.answers.shape, 2), dtype=np.int32)

    def split(self, name: str) -> PredictionTable:
        """Return the items of one split.

        Args:
            name: The split, such as ``calibration``, ``certification`` or ``test``.

        Raises:
            InvalidInput: The split is empty.
        """
        mask = self.splits == name
        if not mask.any():
            available = ", ".join(sorted(set(self.splits.tolist()))) or "none"
            remedy = f"available splits: {available}"
            if self.groups is not None:
                remedy += (
                    f". Groups are never divided, and there are only {self.group_count:,}; certification needs hundreds"
                )
            raise InvalidInput(Problem("predictions", f"the split '{name}' has no items", remedy=remedy))

        table = self.rows(mask)
        return table if self.groups is None else replace(table, caps=self._caps)

    def fingerprint(self, members: Sequence[str] | None = None) -> str:
        """Return the SHA-256 of the items, labels, sample type, prevalence, groups and model outputs.

        Args:
            members: The models whose outputs are included, in order. Defaults to all.
        """
        columns = self.columns(members if members is not None else self.members)
        names = [self.members[column] for column in columns]

        # Certificates store this fingerprint, so a field that has its default value must add nothing to it.
        digest = hashlib.sha256(b"" if self.sample == "distinct" else self.sample.encode())
        digest.update(json.dumps([names, list(self.classes), self.items.tolist()]).encode())
        if self.prevalence:
            digest.update(json.dumps(sorted(self.prevalence.items())).encode())
        if self.groups is not None:
            digest.update(json.dumps([self.groups.tolist(), self._caps]).encode())

        if self.true_sets is not None:
            digest.update(self.true_sets.tobytes())
        if self.blocks is not None:
            digest.update(self.blocks.tobytes())

        digest.update(self.labels.tobytes())
        for array in (self.answers, self.probs, self.top, self.tokens):
            if array is not None:
                digest.update(np.ascontiguousarray(array[:, columns]).tobytes())

        return digest.hexdigest()
