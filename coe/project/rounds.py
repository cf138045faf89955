"""The record of the tests on a service's live queries: which queries are spent, and how much error budget.

It has no rows, so it outlasts them, and all clones of a project can share it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from coe.errors import InvalidInput, NewerVersion, Problem
from coe.io.storage import files
from coe.project.cache import ProjectCache
from coe.project.store_entries import ROUNDS
from coe.types import Count, FrozenModel


class SampleTest(FrozenModel):
    """One certification attempt on a sample of live queries.

    Attributes:
        number: The number of earlier tests that were known when it ran.
        name: Identifies the attempt, as in `Looks.questions`.
        since_s: The time of the sample's first query.
        until_s: The time of its last query.
        is_round: Whether it was a round of retraining, which shares its budget with all rounds since the last release.
    """

    number: Count
    name: str
    since_s: float
    until_s: float
    is_round: bool


class Rounds(FrozenModel):
    """The tests on a service's live queries.

    Attributes:
        tested_until_s: The time of the last query that a test has used. A round takes only later ones.
        released_until_s: The same for the last round that replaced the cascade.
        tests: The tests, oldest first.
    """

    kind: Literal["rounds"] = "rounds"
    version: Literal[1] = 1
    tested_until_s: float = 0.0
    released_until_s: float = 0.0
    tests: tuple[SampleTest, ...] = ()

    @property
    def failed_rounds(self) -> int:
        """The number of rounds since the last release."""
        return sum(test.is_round and test.until_s > self.released_until_s for test in self.tests)

    def merged(self, other: Rounds) -> Rounds:
        """Return all that either record has spent. This is commutative, associative and idempotent."""
        return Rounds(
            tested_until_s=max(self.tested_until_s, other.tested_until_s),
            released_until_s=max(self.released_until_s, other.released_until_s),
            tests=tuple(sorted({*self.tests, *other.tests}, key=tuple)),
        )

    def with_tests(self, names: Iterable[str], since_s: float, until_s: float, *, is_round: bool) -> Rounds:
        """Return the record with further attempts on the queries of a period."""
        tests = tuple(
            SampleTest(number=number, name=name, since_s=since_s, until_s=until_s, is_round=is_round)
            for number, name in enumerate(names, start=len(self.tests))
        )
        return self.merged(Rounds(tested_until_s=until_s, tests=tests))

    def attempts_between(self, since_s: float, until_s: float) -> tuple[str, ...]:
        """Return the names of the attempts whose samples overlap a period."""
        return tuple(test.name for test in self.tests if test.since_s <= until_s and since_s <= test.until_s)


def merge_rounds(cache: ProjectCache, other: Rounds) -> Rounds:
    """Add another record to a project's, and return the result. The caller holds the project's lock."""
    stored = read_rounds(cache)
    merged = stored.merged(other)
    if merged != stored:
        cache.make_folder()
        files.write(cache.path(ROUNDS), merged)
    return merged


def read_rounds(cache: ProjectCache) -> Rounds:
    """Return a project's record, or raise `InvalidInput` if it cannot be read."""
    path = cache.path(ROUNDS)
    if not path.exists():
        return Rounds()

    try:
        return files.read(path, Rounds)
    except NewerVersion:
        raise
    except InvalidInput as error:
        rule = f"cannot be read ({error.problems[0].rule}); it records the live queries that tests have used"
        remedy = "restore it, or remove it to use the service's copy"
        raise InvalidInput(Problem(str(path), rule, remedy=remedy)) from None
