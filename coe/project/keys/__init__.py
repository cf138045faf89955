"""Conversions between the keys of `coe.yaml` and the values that the stages use."""
