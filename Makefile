# Every target uses .venv, built from pyproject.toml with the versions pinned in constraints.txt.
# Prefer the system Python (3.11 or newer): distributions build it with profile-guided optimization, and builds from
# version managers run a member 10 to 20% slower.
PYTHON ?= $(shell /usr/bin/python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null \
	&& echo /usr/bin/python3 || echo python3)
BIN := .venv/bin
PIP := $(BIN)/python -m pip --quiet --disable-pip-version-check
# Many tests wait for subprocesses, so three workers suit two cores.
# tests/conftest.py orders the files. Without cached bytecode, every worker would rewrite every module's assertions.
# The hash seed fixes the order of sets, which would otherwise vary the runs of tests on virtual time.
PYTEST := PYTHONHASHSEED=0 PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q --numprocesses 3 --dist loadfile \
	--no-loadscope-reorder $(PYTEST_ARGS)

.DEFAULT_GOAL := help
.PHONY: help serve smoke test test-all lint format check simulate mutants bench docs clean

help: ## List the targets.
	@grep -E '^[a-z-]+:.*## ' Makefile | sed -E 's/^([a-z-]+):.*## /  make \1\t/'

serve: .venv/ready ## Run one member on 127.0.0.1:2379, with its data in default.trioetcd.
	$(BIN)/trioetcd serve

smoke: .venv/ready-to-develop ## Run the core tests of every layer, in about a minute.
	$(PYTEST) --quick @tests/smoke.txt

test: .venv/ready-to-develop ## Run the quick tests, which need only Python.
	$(PYTEST) --quick

test-all: .venv/ready-to-develop ## Also run the slow tests and those that need Go, Node, Kubernetes or a browser.
	$(BIN)/python -m tests.harness.programs
	$(PYTEST)

lint: .venv/ready-to-develop ## Check formatting, lint rules, types and import contracts.
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports --no-cache

format: .venv/ready-to-develop ## Format the code and apply automatic lint fixes.
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

check: lint test ## Run lint and test. Do this before each commit.

simulate: .venv/ready-to-develop ## Simulate clusters under random faults for a minute. See docs/TESTING.md.
	$(BIN)/python -m tests simulation $(ARGS)

mutants: .venv/ready-to-develop ## Check that the simulator finds each planted bug.
	$(BIN)/python -m tests mutants $(ARGS)

bench: .venv/ready-to-develop ## Compare trioetcd with etcd on realistic workloads. Requires Go.
	$(BIN)/python -m bench workloads

docs: .venv/ready-to-document ## Build the documentation in site/ and check its links.
	$(BIN)/mkdocs build

clean: ## Remove .venv. Data directories are kept.
	rm -rf .venv

# Runtime dependencies.
.venv/ready: pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
		{ echo "Python 3.11 or newer is required, but $(PYTHON) is older. Try: make PYTHON=/path/to/python3.12 $(MAKECMDGOALS)"; exit 1; }
	test -x $(BIN)/python || $(PYTHON) -m venv .venv
	$(PIP) install --constraint constraints.txt --editable .
	$(BIN)/python -m compileall -q trioetcd  # Saves 0.25 s per start when PYTHONDONTWRITEBYTECODE is set
	touch $@

# Test, lint and benchmark dependencies. Dependency groups require pip 25.1.
.venv/ready-to-develop: .venv/ready
	$(PIP) install --upgrade "pip>=25.1"
	$(PIP) install --constraint constraints.txt --group test --group lint --group bench
	touch $@

.venv/ready-to-document: .venv/ready
	$(PIP) install --upgrade "pip>=25.1"
	$(PIP) install --constraint constraints.txt --group docs
	touch $@
