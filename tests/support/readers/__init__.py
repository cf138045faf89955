"""Readers of published layouts, for tests and benchmarks. `coe import` takes each as ``package.module:read``."""
