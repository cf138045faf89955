"""The record of a project's certification attempts. Attempts on the same rows share one error budget.

`.coe/looks.yaml` lists all attempts, and `.coe/samples.json` the hashes of their rows. An attempt's level depends
only on the earlier attempts whose rows it reuses, so fresh rows get a fresh budget.

Rows that cannot be compared are assumed to be the current ones. This applies to attempts without hashes, and to the
latest sample if the columns have changed since.

The sample of a retraining round holds only new queries, even if their inputs repeat earlier ones. It shares its budget
with the rounds since the last release instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import numpy as np

from coe.cascade.leakage import hash_texts
from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet, positions_of
from coe.io.data.row_identity import row_identity
from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.project.cache import ProjectCache
from coe.project.stages.round_files import RoundSettings
from coe.types import ItemHashes, Looks
from coe.types.seen import UsedSample, UsedSamples
from coe.types.tables import PredictionTable

LOOKS_FILE = "looks.yaml"
SAMPLES_FILE = "samples.json"
MAX_CHANCE_OVERLAP = 0.02
"""The share of rows that two samples may have in common, since independent samples also contain some equal rows."""


def recorded_attempts(cache: ProjectCache) -> Looks:
    """Return all attempts of a project, or raise `InvalidInput` if they cannot be read."""
    path = cache.path(LOOKS_FILE)
    if not path.exists():
        return Looks()

    try:
        return files.read(path, Looks)
    except InvalidInput:
        rule = "cannot be read; it records how often these labels have been used for certification"
        remedy = "restore it, or remove it and certify on new rows"
        raise InvalidInput(Problem(str(path), rule, remedy=remedy)) from None


def tested_sample(cache: ProjectCache, looks: Looks) -> UsedSample | None:
    """Return the sample of the last of some attempts, or None if this folder has no record of it."""
    samples = recorded_samples(cache) if looks.questions else ()
    return next((sample for sample in samples if looks.questions[-1] in sample.attempts), None)


def recorded_samples(cache: ProjectCache) -> tuple[UsedSample, ...]:
    """Return all samples of a project."""
    path = cache.path(SAMPLES_FILE)
    return files.read(path, UsedSamples).samples if path.exists() else ()


class ErrorBudget:
    """The attempts on one certification sample.

    Args:
        cache: The project's `.coe` folder.
        sample: The certification rows.
        input_format: A fingerprint of their columns. The same row has another hash in another format.
        round_settings: The retraining round that has drawn the sample, if one has.

    Attributes:
        looks: The earlier attempts that share the sample's budget.

    Raises:
        InvalidInput: The list of attempts or of their rows cannot be read.
    """

    def __init__(
        self,
        cache: ProjectCache,
        sample: PredictionTable,
        input_format: str,
        round_settings: RoundSettings | None = None,
    ) -> None:
        self._cache = cache
        self._items = sample.items
        self._labels = sample.labels
        self._input_format = input_format
        self._row_hashes = hash_texts(sample.items if sample.content is None else sample.content)
        self._group_hashes = None if sample.groups is None else hash_texts(sample.groups)

        self._all_looks = recorded_attempts(cache)
        self._samples = self._read_samples()

        shared = self._attempts_on_unknown_rows()
        for earlier in filter(self._reuses, self._samples):
            shared.update(earlier.attempts)

        self._rounds = Looks()
        if round_settings is not None:
            self._rounds = Looks(questions=round_settings.failed_rounds)
            shared.difference_update(round_settings.earlier_attempts)

        on_sample = tuple(attempt for attempt in self._all_looks.questions if attempt in shared)
        self.looks = self._rounds.beside(Looks(questions=on_sample))

    def record(self, looks: Looks) -> None:
        """Store the attempts that a certificate on this sample lists."""
        on_sample = tuple(attempt for attempt in looks.questions if attempt not in self._rounds.questions)
        all_looks = self._all_looks.beside(Looks(questions=on_sample))
        if all_looks != self._all_looks or not self._cache.path(LOOKS_FILE).exists():
            self._cache.prepare_write(LOOKS_FILE)
            private_folder(self._cache.folder)
            files.write(self._cache.path(LOOKS_FILE), all_looks)

        attempts = self._attempts_on_unknown_rows() | (set(looks.questions) - set(self.looks.questions))
        if attempts:
            self._record_sample(attempts)

    def record_identity(self, data: DataSet) -> None:
        """Store the identity of the data that a recorded sample was drawn from, unless it has one."""
        recorded = self._recorded_sample()
        if recorded is None or recorded.identity is not None:
            return

        identity = row_identity(data, positions_of(self._items, data))
        identified = recorded.model_copy(update={"identity": identity})
        with suppress(OSError):  # a read-only folder
            self._write_samples(identified if sample is recorded else sample for sample in self._samples)

    def _record_sample(self, attempts: set[str]) -> None:
        recorded = self._recorded_sample()
        if recorded is not None:
            attempts = attempts.union(recorded.attempts)

        rows, groups = self._stored_hashes()
        current = UsedSample(
            rows=rows,
            groups=groups,
            input_format=self._input_format,
            attempts=tuple(sorted(attempts)),
            identity=None if recorded is None else recorded.identity,
        )
        self._write_samples([*(sample for sample in self._samples if sample is not recorded), current])

    def _recorded_sample(self) -> UsedSample | None:
        hashes = self._stored_hashes()
        return next((sample for sample in self._samples if (sample.rows, sample.groups) == hashes), None)

    def _stored_hashes(self) -> tuple[ItemHashes, ItemHashes | None]:
        """Return the rows and the groups, as they are recorded."""
        groups = None if self._group_hashes is None else ItemHashes.of(self._group_hashes, "group")
        return ItemHashes.of(self._row_hashes, "content"), groups

    def _write_samples(self, samples: Iterable[UsedSample]) -> None:
        self._cache.prepare_write(SAMPLES_FILE)
        files.write(self._cache.path(SAMPLES_FILE), UsedSamples(samples=tuple(samples)))

    def _attempts_on_unknown_rows(self) -> set[str]:
        attempts = set(self._all_looks.questions)
        for earlier in self._samples:
            attempts.difference_update(earlier.attempts)

        if self._samples and self._samples[-1].input_format != self._input_format:
            attempts.update(self._samples[-1].attempts)
        return attempts

    def _reuses(self, earlier: UsedSample) -> bool:
        """Return whether the sample has more rows or groups of an earlier one than chance explains."""
        is_reused = earlier.rows.holds(self._row_hashes)
        if earlier.groups is not None and self._group_hashes is not None:
            is_reused |= earlier.groups.holds(self._group_hashes)

        if is_reused.sum() > MAX_CHANCE_OVERLAP * earlier.rows.items:
            return True

        # The few rows of a rare class are often kept when all others are replaced.
        reused_by_class = np.bincount(self._labels, weights=is_reused)
        return bool((reused_by_class > MAX_CHANCE_OVERLAP * np.bincount(self._labels)).any())

    def _read_samples(self) -> tuple[UsedSample, ...]:
        """Return the recorded samples. A missing file is safe, because all attempts then count."""
        try:
            return recorded_samples(self._cache)
        except InvalidInput as error:
            rule = f"cannot be read ({error.problems[0].rule}); it records the rows of earlier certifications"
            remedy = (
                "upgrade coe if a newer release wrote it, or restore it; if you remove it, all earlier tests count "
                "as tests on the current rows"
            )
            raise InvalidInput(Problem(str(self._cache.path(SAMPLES_FILE)), rule, remedy=remedy)) from None
