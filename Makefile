# Each target creates `.venv` if needed.
#   make demo    serve a cascade on simulated GPUs and report its cost
#   make serve   the same, but keep the service running until `make stop`
#   make demo-text  build a cascade from DistilBERT, serve it and measure it; SENTENCES=folder replaces the data's download
#   make test    the fast tests     make test-slow   the slow ones     make test-long   the longest     make test-all   all
#   make test-smoke    the quickstart on a real Ray cluster; part of test-slow
#   make test-newest   the Ray tests, with the newest allowed dependencies; LONG=1 adds the long ones
#   make newest test-newest UNCAPPED=1   the same, with Ray and uvicorn above their caps
#   make test-gpu      the model runners on this machine's GPU, or on a stand-in if it has none
#   make test-journeys all commands on generated projects that cover every pair of features
#   make test-faults   fault injection and a soak test; takes over half an hour
#   make lint    ruff and strict mypy
#   make bench   run the commands of docs/benchmarks.md; ONLY=name selects some
#   make bench-data  download and convert the benchmarks' data sets; also takes ONLY=name, and DATA=folder
#   make bench-digits  measure one saving, in ten minutes and without data
#   make docs    regenerate the reference and the examples, and build the documentation in build/site
#   make prices  update the bundled price list
#   make release build the distributions; fails if the prices are too old
#   make clean   delete the environment and all results

PYTHON ?= python3
# The default is torch's CPU build. For GPUs or other platforms: make TORCH_INDEX=https://download.pytorch.org/whl/cu130 demo
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu
TIMM := timm==1.0.31 torchvision==0.28.0
BIN := .venv/bin
PIP := $(BIN)/pip --disable-pip-version-check
INDEX = $(or $(PIP_INDEX_URL),$(shell $(PYTHON) -m pip config get global.index-url 2> /dev/null),https://pypi.org/simple)
# Some container images disable bytecode caching, which makes every process recompile its imports.
export PYTHONDONTWRITEBYTECODE =

.PHONY: setup demo demo-text serve stop test test-slow test-long test-all test-smoke test-journeys test-faults test-focus test-gpu test-kubernetes test-timm test-newest newest lint format docs bench bench-data bench-digits constraints prices release clean

setup: .venv/dev

# .venv/demo* install the demos' dependencies, and .venv/dev installs everything. Torch is installed first, from its own index,
# which has a build without the GPU libraries; PyPI is the fallback. uv installs the rest, much faster than pip, and verifies the
# hashes. Modules that many processes import at once are precompiled.
.venv/demo-text: EXTRAS = transformers,students
.venv/demo .venv/demo-text .venv/dev: pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(0 if sys.version_info >= (3, 11) else "coe needs Python 3.11 or newer, this is %s; run: make PYTHON=/path/to/python3.11 ..." % sys.version.split()[0])'
	@test -x $(BIN)/python || $(PYTHON) -m venv .venv
	@if $(BIN)/python -c 'import sys, urllib.request as u; u.urlopen(sys.argv[1], timeout=5)' $(TORCH_INDEX)/torch/ 2> /dev/null; \
	then extra='--extra-index-url $(TORCH_INDEX)'; else echo "$(TORCH_INDEX) is unreachable; installing torch from PyPI"; fi; \
	echo "installing packages into .venv"; \
	$(PIP) install -q --no-compile --no-deps $$extra $$(grep -o '^torch==[^ ;]*\|^uv==[^ ;]*' constraints.txt) 2> .venv/install.log && \
	$(BIN)/uv pip install -q --python $(BIN)/python --system-certs --default-index $(INDEX) -c constraints.txt -b constraints.txt -e '.[$(or $(EXTRAS),$(@F))]' || { \
	grep -v WARNING .venv/install.log; echo "if the package index is unreachable, set another one: make PIP_INDEX_URL=https://... $(MAKECMDGOALS)"; exit 1; }
	@PYTHONWARNINGS=ignore $(BIN)/python -m compileall -q -j 0 -x '/(pip|tests?|rllib|data|train|tune|_inductor|_dynamo)/' .venv/lib > /dev/null || true
	@touch $@

demo: .venv/demo
	@$(BIN)/python deployments/digits/demo.py

demo-text: .venv/demo-text
	@$(BIN)/python deployments/reviews/demo.py $(if $(SENTENCES),--sentences "$(SENTENCES)")

serve: .venv/demo
	@$(BIN)/python deployments/digits/demo.py --keep

stop: .venv/demo
	@$(BIN)/coe down deployments/digits

# The three test tiers; see CONTRIBUTING.md.
test: setup
	$(BIN)/pytest -n 2 -m 'not slow'

test-slow: setup test-smoke test-timm
	$(BIN)/pytest -n 2 -m 'slow and not smoke and not long'

test-long: setup
	$(BIN)/pytest -n 2 -m long

test-smoke: setup
	$(BIN)/pytest -m smoke tests/serving/test_readme.py

test-all: setup test-timm test-kubernetes test-focus
	$(BIN)/pytest -n 2

test-journeys: setup
	$(BIN)/pytest -n 2 tests/journeys tests/serving/test_served_journeys.py

# The names of these files keep them out of the other targets. The tests disturb each other, so they run in one process.
test-faults: setup
	$(BIN)/pytest -v -s tests/faults/on_*.py tests/faults/soak.py

# On a machine with a GPU, a separate environment holds the same CUDA builds that the cluster files install.
GPU_VENV = $(if $(shell nvidia-smi -L 2> /dev/null | grep ^GPU),.venv-gpu,.venv)

test-gpu: $(GPU_VENV)/dev
	$(if $(filter .venv-gpu,$(GPU_VENV)),COE_REAL_GPU=1) $(GPU_VENV)/bin/pytest -m gpu tests/gpu

.venv-gpu/dev: pyproject.toml constraints.txt | setup
	@test -x .venv-gpu/bin/python || $(PYTHON) -m venv .venv-gpu
	@echo 'onnxruntime; sys_platform == "none"' > .venv-gpu/overrides.txt
	@$(BIN)/uv pip install -q --python .venv-gpu/bin/python --system-certs --default-index $(INDEX) -c constraints.txt \
	--overrides .venv-gpu/overrides.txt -e '.[test,transformers]' \
	"onnxruntime-gpu[cuda,cudnn]==$$(sed -n 's/^onnxruntime==\([^ ;]*\).*/\1/p' constraints.txt)"
	@touch $@

# Test the generated manifests on a real API server and scheduler, which micromamba downloads (650 MB).
test-kubernetes: .venv/kubernetes
	KUBERNETES=.venv/kubernetes $(BIN)/pytest tests/deploy/on_kubernetes.py

.venv/kubernetes: | setup
	@command -v micromamba > /dev/null || { echo "make test-kubernetes needs micromamba on the PATH"; exit 1; }
	micromamba create -q -y -p $(abspath $@) -c conda-forge kubernetes-server kubernetes-client etcd openssl

# Check `coe report --focus` with the FinOps Foundation's validator, which needs Python 3.12 and an older pyarrow.
test-focus: .venv/focus/installed
	FOCUS_ENV=.venv/focus $(BIN)/pytest tests/project/with_focus_validator.py

.venv/focus/installed: Makefile | setup
	@command -v micromamba > /dev/null || { echo "make test-focus needs micromamba on the PATH"; exit 1; }
	@test -x $(@D)/bin/python || micromamba create -q -y -p $(abspath $(@D)) -c conda-forge python=3.12
	@$(BIN)/uv pip install -q --python $(@D)/bin/python --system-certs --default-index $(INDEX) focus-validator==2.2.1 'pyarrow<22'
	@touch $@

# timm needs torchvision, whose PyPI build does not load with a CPU build of torch. Installing it in .venv would break transformers.
test-timm: .venv/timm
	PYTHONPATH=.venv/timm $(BIN)/pytest tests/members/timm_models.py

.venv/timm: Makefile | setup
	@$(BIN)/uv pip install -q --python $(BIN)/python --system-certs --default-index $(INDEX) --no-deps --target $@ $(TIMM)
	@touch $@

# The Ray tests, with the newest versions that pyproject.toml allows; `make newest` updates the pins. This environment has no torch.
LEFT_OUT = %/test_digits_example.py $(if $(LONG),,%/test_autoscaler.py)
RAY_TESTS = $(filter-out $(LEFT_OUT),$(shell grep -rlE '^ *(from|import) ray\b|mark\.serving|fleet_cluster|ray_session' tests --include='test_*.py'))

# UNCAPPED=1 ignores the caps on Ray and uvicorn, to try a new release before allowing it.
OVERRIDES = $(if $(UNCAPPED),--overrides .venv/uncapped.txt)

.venv/uncapped.txt: Makefile | setup
	@printf '%s\n' 'ray[serve]' 'uvicorn[standard]' > $@

test-newest: .venv-newest/test
	.venv-newest/bin/pytest -n 2 -m 'not network and not smoke$(if $(LONG),, and not long)' $(sort $(RAY_TESTS))

.venv-newest/test: pyproject.toml newest.txt | setup .venv/uncapped.txt
	@test -x .venv-newest/bin/python || $(PYTHON) -m venv .venv-newest
	@$(BIN)/uv pip install -q --python .venv-newest/bin/python --system-certs --default-index $(INDEX) -c newest.txt $(OVERRIDES) -e '.[test]'
	@touch $@

newest: setup .venv/uncapped.txt
	@{ echo '# The newest versions that pyproject.toml allows, for `make test-newest`; `make newest` renews them.'; \
	$(BIN)/uv pip compile pyproject.toml --extra test --universal --python-version 3.11.5 --upgrade $(OVERRIDES) --no-annotate --no-header --quiet; } > newest.new
	@mv newest.new newest.txt

lint: setup
	$(BIN)/ruff check .
	$(BIN)/ruff check --isolated --select E501 --line-length 130 .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict --quiet

docs: setup
	$(BIN)/python -m docs.reference
	$(BIN)/python -m docs.examples
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

format: setup
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# `make -j bench-data bench` must download first.
bench: setup $(filter bench-data,$(MAKECMDGOALS))
	$(BIN)/python -m benchmarks.run $(if $(DATA),--data "$(DATA)") $(if $(ONLY),--only $(ONLY))

bench-data: setup
	$(BIN)/python -m benchmarks.datasets.build $(if $(DATA),--data "$(DATA)") $(if $(MIRROR),--mirror "$(MIRROR)") $(if $(ONLY),--only $(ONLY))

bench-digits: .venv/demo
	@$(BIN)/python -m benchmarks.run --only digits

# Ray stays at the oldest version that pyproject.toml allows, because `make test-newest` covers the newest. torch is a very large
# download, so it is upgraded manually.
KEPT := ray==2.60.0 torch==2.13.0

constraints: setup
	@printf '%s\n' $(KEPT) > constraints.kept
	@{ echo '# The exact versions that the tests and the demo run with, and their hashes; `make constraints` renews them.'; \
	$(BIN)/uv pip compile pyproject.toml --extra dev --extra remote --universal --python-version 3.11.5 --generate-hashes \
	--no-annotate --no-header --quiet -c constraints.kept; } > constraints.new
	@rm constraints.kept
	@mv constraints.new constraints.txt

prices: setup
	$(BIN)/coe import prices latest -o coe/cost/prices.json

# Costs are computed from the bundled price list, so a release requires hosted API prices that are at most 90 days old.
release: setup
	@$(BIN)/python -c 'import datetime, sys; from coe.storage.files import read_prices; \
	day = max(api.date for api in read_prices("coe/cost/prices.json").apis); \
	age = (datetime.datetime.now(datetime.UTC).date() - datetime.date.fromisoformat(day)).days; \
	sys.exit(f"coe/cost/prices.json: the newest hosted price is {age} days old; run: make prices" if age > 90 else 0)'
	$(BIN)/uv build --default-index $(INDEX)

clean:
	rm -rf .venv .venv-gpu .coe build *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis
