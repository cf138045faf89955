"""The benchmarks behind docs/about/benchmarks.md. `make bench` runs the commands that the page quotes."""
