"""The names that `shared_fleets` takes from the tests' small projects."""

from tests.support.planning.small_projects import GPU_SPEEDS, TABLE

__all__ = ["GPU_SPEEDS", "TABLE"]
