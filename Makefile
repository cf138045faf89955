# Each target installs what it needs into `.venv`. CONTRIBUTING.md describes the further targets in .ci/*.mk.

# Without this version, python3 runs the check that says so.
PYTHON ?= $(shell command -v python$$(cat .python-version) || echo python3)
# The number of test processes.
JOBS ?= 2
BIN := .venv/bin
# Each tier records the time of its files and tests.
TIMES = --times=build/test-times/$@.tsv

.PHONY: setup demo demo-zero-shot demo-text demo-images serve stop test lint format docs bench bench-data bench-digits bench-gpu clean

# Install everything for development.
setup: .venv/dev

# Serve a cascade on simulated GPUs and report its cost.
demo: .venv/demo
	@$(BIN)/python deployments/digits/demo.py

# Plan a cascade before BART for GPUs, and serve it on CPUs. Takes SENTENCES=folder, like demo-text.
demo-zero-shot: .venv/demo-text
	@$(BIN)/python deployments/zero-shot/demo.py $(if $(SENTENCES),--sentences "$(SENTENCES)")

# Build a cascade from DistilBERT, serve it and measure it. SENTENCES=folder replaces the download of the data.
demo-text: .venv/demo-text
	@$(BIN)/python deployments/reviews/demo.py $(if $(SENTENCES),--sentences "$(SENTENCES)")

# Serve three small image models before ViT-B and measure them. PHOTOS=folder replaces the download of the photos.
demo-images: .venv/demo-images .venv/timm
	@PYTHONPATH="$(CURDIR)/.venv/timm" $(BIN)/python deployments/photos/demo.py $(if $(PHOTOS),--photos "$(PHOTOS)")

# Run the demo, and keep its service running until `make stop`.
serve: .venv/demo
	@$(BIN)/python deployments/digits/demo.py --keep

stop: .venv/demo
	@$(BIN)/coe down deployments/digits

# Run the fast tests.
test: .venv/test
	$(BIN)/pytest -n $(JOBS) $(TIMES) -m 'not slow'

lint: setup
	$(BIN)/ruff check .
	$(BIN)/ruff check --isolated --select E501 --line-length 130 .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict --quiet

format: setup
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# Regenerate the reference and the examples, and build the documentation in build/site.
docs: setup
	$(BIN)/python -m docs.reference
	$(BIN)/python -m docs.store_table
	$(BIN)/python -m docs.examples
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

# Run the benchmarks. ONLY=name selects some. `make -j bench-data bench` must download first.
bench: setup $(filter bench-data,$(MAKECMDGOALS))
	$(BIN)/python -m benchmarks.run $(if $(DATA),--data "$(DATA)") $(if $(ONLY),--only $(ONLY))

# Download and convert the benchmarks' data sets. Takes ONLY=name and DATA=folder.
bench-data: setup
	$(BIN)/python -m benchmarks.datasets.build $(if $(DATA),--data "$(DATA)") $(if $(MIRROR),--mirror "$(MIRROR)") $(if $(ONLY),--only $(ONLY))

# Measure one saving, in ten minutes and without data.
bench-digits: .venv/demo
	@$(BIN)/python -m benchmarks.run --only digits

# Time six networks, fused voters and a served ensemble on this machine's GPU. Takes BASELINE=checkout and ENGINE=name.
bench-gpu: BANKING77 = $(or $(DATA),.cache/data)/text_banking77
bench-gpu:
	@nvidia-smi -L 2> /dev/null | grep -q ^GPU || { echo "make bench-gpu needs an NVIDIA GPU, but nvidia-smi lists none"; exit 1; }
	$(MAKE) .venv-gpu/timm bench-data ONLY=text_banking77
	.venv-gpu/bin/python -m benchmarks.gpu.network_speed "$(BANKING77)" $(if $(ENGINE),--engine $(ENGINE)) $(if $(BASELINE),--baseline "$(BASELINE)")
	.venv-gpu/bin/python -m benchmarks.gpu.fused_voters "$(BANKING77)" $(if $(ENGINE),--engine $(ENGINE))
	.venv-gpu/bin/python -m benchmarks.gpu.served_ensemble "$(BANKING77)" $(if $(ENGINE),--engine $(ENGINE))

# Delete the environments and all results.
clean:
	rm -rf .venv .venv-gpu .venv-newest .coe build *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis

include .ci/install.mk .ci/tests.mk .ci/release.mk
