"""Readers of the published layouts that the benchmarks use. `coe import` takes each as ``package.module:read``."""
