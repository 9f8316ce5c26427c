# Every target uses .venv, built from pyproject.toml with the versions pinned in constraints.txt.
# Prefer the system Python: distributions build it with profile-guided optimization, and builds from version managers
# run a member 10 to 20% slower.
PYTHONS := /usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11
# A Python expression: whether the LevelDB binding has a wheel for this interpreter. See pyproject.toml.
HAS_WHEEL := not sysconfig.get_config_var("Py_GIL_DISABLED") and ((3, 12) <= sys.version_info < (3, 15) \
	or sys.version_info[:2] == (3, 11) and sysconfig.get_platform() == "linux-x86_64")
PYTHON ?= $(shell for python in $(PYTHONS); do \
	$$python -c 'import ensurepip, sys, sysconfig; sys.exit(not ($(HAS_WHEEL)))' 2>/dev/null && echo $$python && exit; \
	done; echo python3)
# To keep several versions of Python side by side: make test PYTHON=python3.14 VENV=.venv/3.14
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --quiet --disable-pip-version-check
# Many tests wait for subprocesses, so three workers suit two cores.
# tests/conftest.py orders the files. Without cached bytecode, every worker would rewrite every module's assertions.
# The hash seed fixes the order of sets, which would otherwise vary the runs of tests on virtual time.
PYTEST := PYTHONHASHSEED=0 PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q --numprocesses 3 --dist loadfile \
	--no-loadscope-reorder $(PYTEST_ARGS)

.DEFAULT_GOAL := help
.PHONY: help serve smoke test test-all lint format check simulate mutants bench docs clean can-serve

# The targets share one environment, so they must not install at the same time.
.NOTPARALLEL:

help: ## List the targets.
	@grep -E '^[a-z-]+:.*## ' Makefile | sed -E 's/^([a-z-]+):.*## /  make \1\t/'

serve: can-serve $(VENV)/ready ## Run one member on 127.0.0.1:2379, with its data in default.trioetcd.
	$(BIN)/trioetcd serve

smoke: $(VENV)/ready-to-develop ## Run the core tests of every layer, in about a minute.
	$(PYTEST) --quick @tests/smoke.txt

test: $(VENV)/ready-to-develop ## Run the quick tests, which need only Python.
	$(PYTEST) --quick

test-all: $(VENV)/ready-to-develop ## Also run the slow tests and those that need Go, Node, Kubernetes or a browser.
	$(BIN)/python -m tests.harness.programs
	$(PYTEST)

lint: $(VENV)/ready $(VENV)/group-lint ## Check formatting, lint rules, types and import contracts.
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports --no-cache

format: $(VENV)/group-format ## Format the code and apply automatic lint fixes.
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

check: lint test ## Run lint and test. Do this before each commit.

simulate: $(VENV)/ready-to-develop ## Simulate clusters under random faults for a minute. See docs/TESTING.md.
	$(BIN)/python -m tests simulation $(ARGS)

mutants: $(VENV)/ready-to-develop ## Check that the simulator finds each planted bug.
	$(BIN)/python -m tests mutants $(ARGS)

bench: $(VENV)/ready-to-develop $(VENV)/group-bench ## Compare trioetcd with etcd on realistic workloads. Requires Go.
	$(BIN)/python -m bench workloads

docs: $(VENV)/group-docs ## Build the documentation in site/ and check its links.
	$(BIN)/mkdocs build

clean: ## Remove .venv. Data directories are kept.
	rm -rf $(VENV)

# Fails before anything is installed. A binding that was built by hand counts too.
can-serve:
	@python=$$(test -x $(BIN)/python && echo $(BIN)/python || echo $(PYTHON)); \
	$$python -c 'import importlib.util, sys, sysconfig; sys.exit(not ($(HAS_WHEEL) or importlib.util.find_spec("plyvel")))' || \
		{ echo "$$python cannot run a member: the LevelDB binding needs Python 3.12 to 3.14, or 3.11 on Linux x86-64."; \
		echo "Install one of those, and run: make clean serve PYTHON=/path/to/python3.14"; exit 1; }

$(VENV)/created:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
		{ echo "Python 3.11 or newer is required, but $(PYTHON) is older. Try: make PYTHON=/path/to/python3.12 $(MAKECMDGOALS)"; exit 1; }
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	touch $@

# Runtime dependencies.
$(VENV)/ready: pyproject.toml constraints.txt | $(VENV)/created
	$(PIP) install --constraint constraints.txt --editable .
	$(BIN)/python -m compileall -q trioetcd  # Saves 0.25 s per start when PYTHONDONTWRITEBYTECODE is set
	touch $@

# One dependency group of pyproject.toml. Groups require pip 25.1.
$(VENV)/group-%: pyproject.toml constraints.txt | $(VENV)/created
	$(PIP) install "pip>=25.1"
	$(PIP) install --constraint constraints.txt --group $*
	touch $@

# Some tests run the linters.
$(VENV)/ready-to-develop: $(VENV)/ready $(VENV)/group-test $(VENV)/group-lint
	touch $@
