"""Tests of the benchmarks themselves. `make test` runs them with those in `tests/`."""
