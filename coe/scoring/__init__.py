"""Offline scoring of a table, one pass for each model: its rows, the workers, the stored outputs and the result file."""
