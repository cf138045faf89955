"""Downloads of the benchmarks' data sets from pinned public sources, and their converters. `build` is the program."""
