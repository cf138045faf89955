"""Offline scoring of a table, in one pass per model: the input, the workers, the stored outputs and the result file.

Ray Data cannot route rows by value, so in a single pipeline all rows would travel through the expensive nodes, in
mostly empty batches. Separate passes give full batches, and need each instance type only for its own pass.

One process reads the table and writes the outputs. Nodes thus need no shared storage, and a lost node loses only its
tasks, but that process limits the throughput of very cheap models.
"""
