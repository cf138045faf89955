"""Rows of a rebalanced sample by how often their classes occur in service.

Labelled samples often hold more of a rare class than arrives: half of the rows are fraud, and 0.2% of the payments. Given the
true shares (the prevalence), each row gets the weight that it has in service. Rows of equal weight are a stratum: within it the
sample is as it would have been drawn in service.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.types.base import FloatArray, IntArray

_ROUNDING = 1e-3
"""Shares that people write down may miss 1 by this much."""


def share_problems(classes: Sequence[str], prevalence: Mapping[str, float]) -> Iterator[Problem]:
    """Shares that no sample of these classes can have."""
    for name, share in prevalence.items():
        if name not in classes:
            known = f"the classes are: {', '.join(classes[:8])}{'…' if len(classes) > 8 else ''}"
            yield Problem("prevalence", "is not a class in the data", f"'{name}'", known)
        elif not 0 < share < 1:
            yield Problem(f"prevalence: {name}", "must be above 0 and below 1", f"{share:g}")


@dataclass(frozen=True)
class Strata:
    """The strata of a sample: each class with a known share, and all others together.

    number: (items,) the stratum of each row.    shares: (strata,) of the queries in service; they add up to 1.
    classes: the class names of each stratum.
    """

    number: IntArray
    shares: FloatArray
    classes: tuple[tuple[str, ...], ...]

    @classmethod
    def of(cls, labels: IntArray, classes: Sequence[str], prevalence: Mapping[str, float]) -> Strata:
        """From class -> its share of the queries; classes that are not named share the rest as they do in the sample.

        labels: (items,) class index. Raises `InvalidInput` for shares that do not add up, and for a class without a row.
        """
        there = [classes[number] for number in np.unique(labels).tolist()]
        others = tuple(name for name in there if name not in prevalence)
        total = sum(prevalence.values())
        if lacking := [name for name in prevalence if name not in there]:
            rule = f"assigns {prevalence[lacking[0]]:.3g} of the queries to a class that has no rows in this sample"
            raise InvalidInput(Problem("prevalence", rule, f"'{lacking[0]}'", "add labeled rows of that class"))
        if (others and total >= 1) or (not others and abs(total - 1) > _ROUNDING):
            rest = (
                f"and leave a share for {others[0]}" if others else "or omit one class, which then gets the remainder"
            )
            raise InvalidInput(Problem("prevalence", "must add up to 1", f"{total:.6g}", f"correct the shares, {rest}"))
        named = [(name,) for name in prevalence]
        strata = (*named, others) if others else tuple(named)
        shares = np.array([*prevalence.values(), *([1 - total] if others else [])])
        of_class = np.full(len(classes), len(named), dtype=np.int64)
        for number, name in enumerate(prevalence):
            of_class[classes.index(name)] = number
        return cls(of_class[labels], shares / shares.sum(), strata)

    @property
    def rows(self) -> IntArray:
        """(strata,): the rows of each."""
        counts: IntArray = np.bincount(self.number, minlength=len(self.shares))
        return counts

    @property
    def weights(self) -> FloatArray:
        """(items,): the weight of each row in service; 1 on average."""
        weights: FloatArray = (self.shares * len(self.number) / self.rows)[self.number]
        return weights

    def as_in_service(self, *, once: bool = False) -> IntArray:
        """Positions at which each class occurs about as often as in service: as many as there are rows, so that some come again.

        once: no row comes again, and there are as many as that allows.
        """
        order = np.argsort(self.number, kind="stable")  # stratum by stratum, so that their shares are exact
        part = self.weights[order] / len(order)
        count = int(1 / part.max()) if once else len(order)
        drawn = np.searchsorted(np.cumsum(part) * count, np.arange(count) + 0.5).clip(max=len(order) - 1)
        rows: IntArray = np.sort(order[drawn])
        return rows
