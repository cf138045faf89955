# How the targets of the Makefile fill `.venv`.

# The default is torch's CPU build. For GPUs or other platforms: make TORCH_INDEX=https://download.pytorch.org/whl/cu130 demo
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu
PIP := $(BIN)/pip --disable-pip-version-check
INDEX = $(or $(PIP_INDEX_URL),$(shell $(PYTHON) -m pip config get global.index-url 2> /dev/null),https://pypi.org/simple)
INSTALL = $(BIN)/uv pip install -q --system-certs --default-index $(INDEX)
# Some container images disable bytecode caching, which makes every process recompile its imports.
export PYTHONDONTWRITEBYTECODE =

pin = $(shell grep -o '^$(1)==[^ ;]*' constraints.txt)

# uv installs much faster than pip, and verifies the hashes.
.venv/uv: constraints.txt
	@$(if $(wildcard $(BIN)/pip),$(BIN)/python,$(PYTHON)) .ci/check_system.py
	@test -x $(BIN)/pip || $(PYTHON) -m venv .venv
	@$(PIP) install -q $(call pin,uv) || { \
	echo "if the package index is unreachable, set another one: make PIP_INDEX_URL=https://... $(MAKECMDGOALS)"; exit 1; }
	@touch $@

# Torch comes from its own index, which has a build without the GPU libraries. PyPI is the fallback.
.venv/torch: .venv/uv
	@if $(BIN)/python -c 'import sys, urllib.request as u; u.urlopen(sys.argv[1], timeout=5)' $(TORCH_INDEX)/torch/ 2> /dev/null; \
	then extra='--extra-index-url $(TORCH_INDEX)'; echo "installing torch into .venv"; \
	else echo "$(TORCH_INDEX) is unreachable; installing torch from PyPI"; fi; \
	$(PIP) install -q --no-compile --no-deps $$extra $(call pin,torch) 2> .venv/install.log || { \
	grep -v WARNING .venv/install.log; exit 1; }
	@touch $@

# Each of these installs the extra of its name, or EXTRAS, and with it those of INCLUDED.
# Modules that many processes import at once are precompiled.
.venv/demo-text: EXTRAS = transformers,students
.venv/demo-images: EXTRAS = transformers
.venv/test: EXTRAS = test-fast
.venv/dev: INCLUDED = .venv/test .venv/demo
.venv/demo .venv/demo-text .venv/demo-images .venv/dev: .venv/torch
.venv/demo .venv/demo-text .venv/demo-images .venv/dev .venv/test: pyproject.toml .venv/uv
	@echo "installing packages into .venv"
	@$(INSTALL) --python $(BIN)/python -c constraints.txt -b constraints.txt -e '.[$(or $(EXTRAS),$(@F))]'
	@PYTHONWARNINGS=ignore $(BIN)/python -m compileall -q -j 0 -x '/(pip|tests?|rllib|data|train|tune|_inductor|_dynamo)/' .venv/lib > /dev/null || true
	@touch $@ $(INCLUDED)

# timm needs torchvision, whose compiled operators from PyPI do not load with a CPU build of torch. Classifiers use none of them,
# so this separate copy does not register them.
TIMM := timm==1.1.0 torchvision==0.29.2

.venv/timm: .ci/install.mk .venv/uv
	@$(INSTALL) --python $(BIN)/python --no-deps --target $@ $(TIMM)
	@rm $@/torchvision/_meta_registrations.py && touch $@/torchvision/_meta_registrations.py
	@touch $@
