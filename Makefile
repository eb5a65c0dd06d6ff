# Every target sets up what it needs: Python 3.11 or later with its venv module is enough; a C compiler makes the result faster.

# The first of these that was built with its optimisations, which make everything a quarter faster; if none was, python3.
PYTHON := $(or $(PYTHON),$(firstword $(foreach each,python3 /usr/bin/python3,$(shell $(each) .ci/optimised.py 2>/dev/null)) python3))
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/installed
CODE := src tests $(wildcard examples)
SCRIPTS := setup.py docs/conf.py docs/reference.py $(wildcard .ci/*.py)
# The tests that must cover the packages named in pyproject.toml, under [tool.coverage.run], by themselves.
COVERING := $(wildcard $(addprefix tests/,core services replication protocols scenarios/test_*.py storage))
# These simulate the longest times, and run much faster without tracing.
COVERING := $(filter-out tests/scenarios/test_time% tests/scenarios/test_versions.py,$(COVERING))
# Options for `make test` that select every test that `make coverage` does not run.
AFTER_COVERAGE := --thorough $(addprefix --only-thorough-in=,$(COVERING))
WORKERS ?= $(shell expr 2 '*' $$(nproc))
# How many of the workers run tests with real processes (tests/scheduling.py).
PROCESS_WORKERS ?= $(shell expr 3 '*' $(WORKERS) / 4)
# The longest time of one test, in seconds: a test that hangs fails with the stacks of its threads.
PYTEST := -m pytest -n $(WORKERS) --process-workers $(PROCESS_WORKERS) --dist loadgroup --timeout 600

.PHONY: demo test lint docs coverage dist-check fuzz-bytes fuzz-http setup clean

demo: setup
	$(BIN)/stretto demo

# Many tests wait for processes, so there are more workers than processors. One worker runs all tests of an xdist_group, which share something,
# such as a cluster. OPTIONS=--thorough runs the slow ones too, as .ci/run does.
test: setup
	$(BIN)/python $(PYTEST) $(OPTIONS)

lint: setup
	$(BIN)/ruff check $(CODE) $(SCRIPTS)
	$(BIN)/ruff format --check $(CODE) $(SCRIPTS)
	$(BIN)/lint-imports --no-logo --no-cache
	$(BIN)/mypy
	$(BIN)/codespell src tests examples docs deploy *.md .ci

# Looks for bytes on which a replica with keys fails, for that many seconds, guided by coverage. The corpus stays in build/corpus.
SECONDS ?= 600
fuzz-bytes: setup
	$(BIN)/python -m pip install --quiet --disable-pip-version-check atheris
	mkdir -p build/corpus
	$(BIN)/python tests/security/fuzz_bytes.py build/corpus -max_total_time=$(SECONDS) -max_len=4096 -timeout=20 -print_final_stats=1

# Looks for requests on which the HTTP gateway of examples/shop fails, for SECONDS.
SEED ?= 1
fuzz-http: setup
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt schemathesis==4.32.5
	$(BIN)/python tests/gateway/fuzz_http.py $(SECONDS) $(SEED)

docs: setup
	$(BIN)/sphinx-build --quiet --fail-on-warning --keep-going -d docs/_build/doctrees docs docs/_build/html

coverage: setup
	$(BIN)/coverage erase
	$(BIN)/coverage run $(PYTEST) $(COVERING)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report

# Builds the sdist and the wheel, installs each where nothing else is, and uses it: also with the lowest dependencies and the newest Python.
dist-check: setup
	$(BIN)/python .ci/check_distributions.py

setup: $(STAMP)

$(STAMP): pyproject.toml constraints.txt $(wildcard setup.py src/stretto/*/*.[ch] src/stretto/*/*/*.[ch])
	$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "Stretto needs Python 3.11 or later; this is " + sys.version.split()[0] + ". Name another one: make PYTHON=python3.12 ...")'
	test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt --editable '.[dev]'
	touch $(STAMP)

clean:
	rm -rf $(VENV) build dist docs/_build src/*.egg-info .coverage .coverage.* .mypy_cache .ruff_cache .pytest_cache .hypothesis
