# The tests beyond `make test`, and their environments. CONTRIBUTING.md explains the tiers.

.PHONY: test-slow test-deferred test-long test-smoke test-all test-journeys test-upgrade test-faults test-life test-mutants test-gpu test-kubernetes test-focus test-timm test-rays test-lowest test-fresh test-newest newest coverage

# QUICK=1 leaves out the tests of tests/deferred.txt.
test-slow: setup test-smoke test-timm
	$(BIN)/pytest -n $(JOBS) $(TIMES) -m 'slow and not smoke and not long$(if $(QUICK), and not deferred)'

test-deferred: setup
	$(BIN)/pytest -n $(JOBS) $(TIMES) -m deferred

test-long: setup
	$(BIN)/pytest -n $(JOBS) $(TIMES) -m long

test-smoke: setup
	$(BIN)/pytest $(TIMES) -m smoke tests/serving/test_readme.py

test-all: setup test-timm test-kubernetes test-focus
	$(BIN)/pytest -n $(JOBS)

test-journeys: setup
	$(BIN)/pytest -n $(JOBS) tests/journeys tests/serving/test_served_journeys.py

# List what changes for users of the latest release. ONLY selects scenarios, and ALL=1 runs every journey.
test-upgrade: setup
	$(BIN)/python .ci/upgrade $(if $(ONLY),--only '$(ONLY)') $(if $(ALL),--all)

# The names of these files keep them out of the other targets. The tests disturb each other, so they run in one process.
test-faults: setup
	$(BIN)/pytest -v -s tests/faults/on_*.py tests/faults/soak.py

# Random histories of a project's commands. HISTORIES=100 runs fewer than 1,000.
test-life: setup
	$(BIN)/pytest -n $(JOBS) --dist=load -rP tests/life/many_histories.py

# On a machine with a GPU, a separate environment holds the same CUDA builds that the cluster files install.
GPU_VENV = $(if $(shell nvidia-smi -L 2> /dev/null | grep ^GPU),.venv-gpu,.venv)

test-gpu: $(GPU_VENV)/dev
	$(if $(filter .venv-gpu,$(GPU_VENV)),COE_REAL_GPU=1) $(GPU_VENV)/bin/pytest -m gpu tests/gpu

.venv-gpu/dev: pyproject.toml constraints.txt | setup
	@test -x .venv-gpu/bin/python || $(PYTHON) -m venv .venv-gpu
	@echo 'onnxruntime; sys_platform == "none"' > .venv-gpu/overrides.txt
	@$(INSTALL) --python .venv-gpu/bin/python -c constraints.txt \
	--overrides .venv-gpu/overrides.txt -e '.[test,transformers]' \
	"onnxruntime-gpu[cuda,cudnn]==$$(sed -n 's/^onnxruntime==\([^ ;]*\).*/\1/p' constraints.txt)"
	@touch $@

.venv-gpu/timm: .ci/install.mk .venv-gpu/dev
	@$(INSTALL) --python .venv-gpu/bin/python --no-deps $(TIMM)
	@touch $@

# Test the generated manifests on a real Kubernetes control plane, which micromamba downloads (650 MB).
test-kubernetes: .venv/kubernetes
	KUBERNETES=.venv/kubernetes $(BIN)/pytest tests/deploy/on_kubernetes.py

.venv/kubernetes: | setup
	@command -v micromamba > /dev/null || { echo "make test-kubernetes needs micromamba on the PATH"; exit 1; }
	micromamba create -q -y -p $(abspath $@) -c conda-forge kubernetes-server kubernetes-client etcd openssl

# Check `coe report --focus` with the FinOps Foundation's validator, which needs Python 3.12 and an older pyarrow.
test-focus: .venv/focus/installed
	FOCUS_ENV=.venv/focus $(BIN)/pytest tests/project/with_focus_validator.py

.venv/focus/installed: .ci/tests.mk | setup
	@command -v micromamba > /dev/null || { echo "make test-focus needs micromamba on the PATH"; exit 1; }
	@test -x $(@D)/bin/python || micromamba create -q -y -p $(abspath $(@D)) -c conda-forge python=3.12
	@$(INSTALL) --python $(@D)/bin/python focus-validator==2.2.1 'pyarrow<22'
	@touch $@

# The branch coverage of the core packages by their own tests. TESTS=tests measures it with the tests of all packages.
CORE = cascade cost ledger/report placement router
TESTS = $(addprefix tests/,$(CORE))

coverage: setup .venv/coverage
	PYTHONPATH="$(CURDIR)/.venv/coverage" $(BIN)/pytest -n $(JOBS) -m 'not long and not serving' $(TESTS) \
	$(addprefix --cov=coe/,$(CORE)) --cov-branch --cov-report=term:skip-covered --cov-report=html:build/coverage

# List the random faults that `make test` does not notice.
test-mutants: setup .venv/coverage .venv/cosmic-ray
	PYTHONPATH="$(CURDIR)/.venv/coverage:$(CURDIR)/.venv/cosmic-ray" OMP_NUM_THREADS=1 \
	$(BIN)/python .ci/mutants $(if $(SEED),--seed $(SEED)) $(if $(MUTANTS),--mutants $(MUTANTS))

# Only its operators are used, which need few of its dependencies.
.venv/cosmic-ray: .ci/tests.mk .venv/uv
	@$(INSTALL) --python $(BIN)/python --no-deps --target $@ cosmic-ray==8.10.0 parso==0.8.8 stevedore==5.10.0 toml==0.10.2
	@touch $@

.venv/coverage: .ci/tests.mk .venv/uv
	@$(INSTALL) --python $(BIN)/python --no-deps --target $@ coverage==7.19.0 pytest-cov==7.1.0
	@touch $@

test-timm: setup .venv/timm
	PYTHONPATH=.venv/timm $(BIN)/pytest tests/members/timm_models.py

# The main job on each supported minor version of Ray, and on the newest without private APIs. QUICK=1 runs only one
# journey, on the newest. `make test-ray-2.58.2` tests one version.
RAYS := 2.57.1 2.58.2 2.59.2 2.60.1 2.61.0
NEWEST_RAY := $(lastword $(RAYS))
ON_RAY = PYTHONPATH="$(CURDIR)/.venv/ray-$*" EXPECTED_RAY=$* $(BIN)/pytest $(TIMES) $(if $(QUICK),-m 'not long') tests/serving/on_any_ray.py

test-rays: $(if $(QUICK),test-ray-$(NEWEST_RAY),$(addprefix test-ray-,$(RAYS)) test-public-$(NEWEST_RAY))

test-ray-%: setup .venv/ray-%/installed
	$(ON_RAY) $(if $(filter $(NEWEST_RAY),$*),tests/utils/test_private_api.py)

test-public-%: setup .venv/ray-%/installed
	COE_PRIVATE_APIS=0 $(ON_RAY)

# A folder that shadows the Ray of `.venv`.
.PRECIOUS: .venv/ray-%/installed
.venv/ray-%/installed: | setup
	@$(INSTALL) --python $(BIN)/python --no-deps --target $(@D) ray==$*
	@touch $@

# The same journey, the HTTP client and the commands' help, with the lowest versions that pyproject.toml allows.
# Numba would replace the files that another version of it has compiled, so it gets a folder of its own.
LOWEST_TESTS = tests/serving/on_any_ray.py tests/io/web/test_http_client.py \
	tests/cli/test_cli.py::test_every_verb_shows_an_example tests/cli/test_first_screen.py::test_help_shows_no_python_types

test-lowest: .venv/lowest/installed
	NUMBA_CACHE_DIR="$(CURDIR)/.venv/lowest/numba" .venv/lowest/bin/pytest $(TIMES) -m 'not long' $(LOWEST_TESTS)

.venv/lowest/installed: pyproject.toml .ci/tests.mk | setup
	@rm -rf $(@D) && $(PYTHON) -m venv --without-pip $(@D)
	@$(INSTALL) --python $(@D)/bin/python --resolution lowest-direct -e . \
	$(foreach package,pytest pytest-xdist hypothesis cryptography,$(call pin,$(package)))
	@touch $@

# An installation without our pins, made anew each time, must plan the same price and print no warning.
test-fresh: setup
	@rm -rf .venv/fresh && $(PYTHON) -m venv --without-pip .venv/fresh
	@$(INSTALL) --python .venv/fresh/bin/python --compile-bytecode --reinstall-package coe .
	$(BIN)/python .ci/fresh_install .venv/fresh/bin/python

# The Ray tests, with the newest versions that pyproject.toml allows; `make newest` updates the pins. This environment has no torch.
LEFT_OUT = %/test_digits_example.py $(if $(LONG),,%/test_autoscaler.py)
RAY_TESTS = $(filter-out $(LEFT_OUT),$(shell grep -rlE '^ *(from|import) ray\b|mark\.serving|fleet_cluster|ray_session' tests --include='test_*.py'))

test-newest: .venv-newest/test
	.venv-newest/bin/pytest $(TIMES) -m 'not network and not smoke$(if $(LONG),, and not long)' -n $(JOBS) $(sort $(RAY_TESTS))

.venv-newest/test: pyproject.toml .ci/newest.txt | setup
	@test -x .venv-newest/bin/python || $(PYTHON) -m venv .venv-newest
	@$(INSTALL) --python .venv-newest/bin/python -c .ci/newest.txt -e '.[test]'
	@touch $@

newest: setup
	@{ echo '# The newest versions that pyproject.toml allows, for `make test-newest`; `make newest` renews them.'; \
	$(BIN)/uv pip compile pyproject.toml --extra test --universal --upgrade --no-annotate --no-header --quiet; } > newest.new
	@mv newest.new .ci/newest.txt
