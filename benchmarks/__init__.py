"""The benchmarks behind docs/benchmarks.md. `make bench` runs the commands that the page quotes."""
