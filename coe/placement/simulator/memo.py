"""The latest results of simulations, by a fingerprint of all that they read.

No price is among that, so the searches for a budget, a baseline, a month and a what-if often repeat a simulation.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping


class Memo[T]:
    """Results by a key that the caller derives from all arguments. Two threads may compute the same one."""

    def __init__(self, max_results: int) -> None:
        self._max_results = max_results
        self._results: dict[str, T] = {}

    def get(self, key: str, compute: Callable[[], T]) -> T:
        """Return the result for a key, which is computed unless it is known. Callers must not modify it."""
        result = self._results.pop(key, None)
        if result is None:
            result = compute()

        self.add({key: result})
        return result

    def add(self, results: Mapping[str, T]) -> None:
        """Make some results the latest, and forget the oldest beyond the limit."""
        self._results |= results
        while len(self._results) > self._max_results:
            self._results.pop(next(iter(self._results)), None)

    def results(self) -> dict[str, T]:
        """Return the known results, the least recently used first."""
        return dict(self._results)


SIMULATIONS: Memo[tuple[float, ...]] = Memo(max_results=4096)
"""The figures of the compiled engine's runs. A project keeps them between its commands."""
