"""The output of `coe check`: `verdict` assembles the `result` from the stages and the notes."""
