# Every target sets up what it needs: Python 3.15 or later with its venv module is enough; a C compiler makes the result faster.

SYSTEM := $(if $(filter Windows_NT,$(OS)),Windows,$(shell uname -s))
ifeq ($(SYSTEM),Windows)
$(error make needs Linux here: use WSL 2, or run `pip install .` and then `stretto demo`)
else ifneq ($(SYSTEM),Linux)
ifneq ($(filter-out demo setup spec clean,$(MAKECMDGOALS)),)
$(error make $(MAKECMDGOALS) needs Linux: use a Linux container, or run `make setup` and `.venv/bin/python tests/portability/off_linux.py`)
endif
endif

# The first of these that was built with its optimisations, which make everything a quarter faster; if none was, python3.
PYTHON := $(or $(PYTHON),$(firstword $(foreach each,python3 python3.15 /usr/bin/python3,$(shell $(each) .ci/optimised.py 2>/dev/null)) python3))
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/installed
CODE := src spec tests $(wildcard examples)
SCRIPTS := setup.py docs/conf.py docs/reference.py $(wildcard .ci/*.py)
# The tests that must cover the packages named in pyproject.toml, under [tool.coverage.run], by themselves.
COVERING := $(wildcard $(addprefix tests/,core services replication protocols scenarios/test_*.py scenarios/*/test_*.py storage))
# These simulate the longest times, and run much faster without tracing.
COVERING := $(filter-out tests/scenarios/test_time% tests/scenarios/clocks/test_time% tests/scenarios/reconfig/test_versions.py,$(COVERING))
C_SOURCES := $(wildcard setup.py src/stretto/*/*.[ch] src/stretto/*/*/*.[ch])
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt
WORKERS ?= $(shell nproc)
# Tests with real processes often wait, so they get more workers than there are cores.
PROCESS_WORKERS ?= $(shell expr 2 '*' $(WORKERS))
# One worker runs all tests of an xdist_group, which share something, such as a cluster. A test that hangs fails with the stacks of its threads.
PYTEST := -m pytest --dist loadgroup --max-worker-restart 0 --timeout 600
# Real-time priority would pause the tests of other workers. Only root has the capability for it, so root gives that up.
NO_REALTIME := $(if $(filter 0,$(shell id -u)),setpriv --inh-caps -sys_nice --bounding-set -sys_nice)
QUICK := not thorough and (smoke or not processes)
RELEASE := release and thorough
MEMORY_TESTS := tests/runtime/test_memory_errors.py
# .ci/run begins them in this order. The longest is first, so that the others compute while its tests wait.
CI_STAGES := test-processes commit-check lint test dist-check docs test-thorough
FAILED_STAGES := $(notdir $(wildcard build/failed-stages/*))

.PHONY: demo test test-thorough test-processes test-release test-realtime test-extensions test-guest release-check retry ci-stages commit-check lint docs coverage dist-check fuzz-bytes fuzz-http spec setup clean

demo: $(BIN)/stretto
	$(BIN)/stretto demo

# These six targets run each test once; CONTRIBUTING.md describes the marks.
test: setup
	$(BIN)/python $(PYTEST) -n $(WORKERS) $(OPTIONS)

# These tests only compute, so they yield to those of test-processes, which have timeouts.
test-thorough: setup
	nice $(BIN)/python $(PYTEST) -n $(WORKERS) --thorough -m 'thorough and not processes and not release' $(OPTIONS)

test-processes: setup
	$(NO_REALTIME) $(BIN)/python $(PYTEST) -n $(PROCESS_WORKERS) --thorough -m 'processes and not ($(QUICK)) and not ($(RELEASE))' $(OPTIONS)

test-release: setup
	$(NO_REALTIME) $(BIN)/python $(PYTEST) -n $(WORKERS) --thorough -m '$(RELEASE) and not realtime' --ignore $(MEMORY_TESTS) $(OPTIONS)

test-realtime: setup
	$(BIN)/python $(PYTEST) --thorough -m realtime $(OPTIONS)

# The C extensions under AddressSanitizer and UBSan, and a million calls that must leak nothing.
test-extensions: setup
	$(BIN)/python $(PYTEST) --thorough -m '$(RELEASE)' $(MEMORY_TESTS) $(OPTIONS)

# Checks under a real kernel, in a guest machine. It needs root on Debian; docs/lab/checking.md has the details.
test-guest: setup
	tests/guest/build.sh
	$(BIN)/python -m pytest --thorough --capture no --timeout 3600 --durations 0 tests/guest/checks.py $(OPTIONS)

release-check:
	.ci/run $(CI_STAGES) coverage test-release test-realtime test-extensions

# Repeats the stages of .ci/run or release-check that have not passed.
retry:
	$(if $(FAILED_STAGES),.ci/run $(FAILED_STAGES),@echo "no stage has failed")

ci-stages:
	@echo $(CI_STAGES)

commit-check: setup
	$(BIN)/python .ci/check_commits.py

lint: setup
	$(BIN)/ruff check $(CODE) $(SCRIPTS)
	$(BIN)/ruff format --check $(CODE) $(SCRIPTS)
	$(BIN)/lint-imports --no-logo --no-cache
	$(BIN)/mypy
	$(BIN)/codespell src spec tests examples docs deploy *.md .ci

# Looks for bytes on which a replica with keys fails, for that many seconds, guided by coverage. The corpus stays in build/corpus.
SECONDS ?= 600
fuzz-bytes: setup
	$(INSTALL) atheris
	mkdir -p build/corpus
	$(BIN)/python tests/security/fuzz_bytes.py build/corpus -max_total_time=$(SECONDS) -max_len=4096 -timeout=20 -print_final_stats=1

# Looks for requests on which the HTTP gateway of examples/shop fails, for SECONDS.
SEED ?= 1
fuzz-http: setup
	$(INSTALL) schemathesis==4.32.5
	$(BIN)/python tests/gateway/fuzz_http.py $(SECONDS) $(SEED)

# Checks the TLA+ specification, and the simulator's runs against it. TLA2TOOLS names the model checker's jar.
spec: setup
	$(BIN)/python spec/check.py $(OPTIONS)

docs: setup
	$(BIN)/sphinx-build --quiet --fail-on-warning --keep-going -d docs/_build/doctrees docs docs/_build/html

coverage: setup
	$(BIN)/coverage erase
	$(BIN)/coverage run $(PYTEST) -n $(WORKERS) $(COVERING)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report

# Builds the sdist and the wheel, installs each where nothing else is, and uses it: also with the lowest dependencies and the newest Python.
dist-check: setup
	$(BIN)/python .ci/check_distributions.py

setup: $(STAMP)

$(BIN)/pip:
	$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15) and "Stretto needs Python 3.15 or later; this is " + sys.version.split()[0] + ". Name another one: make PYTHON=python3.15 ...")'
	$(PYTHON) -m venv $(VENV)

# Stretto without extras and tools.
$(BIN)/stretto: pyproject.toml $(C_SOURCES) | $(BIN)/pip
	$(INSTALL) --editable .

$(STAMP): pyproject.toml constraints.txt $(C_SOURCES) | $(BIN)/pip
	$(INSTALL) --editable '.[dev]'
	touch $(STAMP)

clean:
	rm -rf $(VENV) build dist docs/_build src/*.egg-info .coverage .coverage.* .mypy_cache .ruff_cache .pytest_cache .hypothesis
