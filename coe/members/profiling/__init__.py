"""Timings of models: measured here, estimated for other hardware, or imported from published benchmarks."""
