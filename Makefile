# One short command each to build, run, test, check, debug and bench. `make help` lists them.
#
# PYTHON chooses the interpreter of a new .venv (make PYTHON=python3.15 test); an existing one is kept unless told otherwise.

VENV := .venv
BIN := $(VENV)/bin
PYTHON ?= $(if $(wildcard $(BIN)/python),$(BIN)/python,python3)
VERSION := $(shell $(PYTHON) -c 'import sys; print("%d.%d" % sys.version_info[:2])')

# Builds use the environment's own Cython: an isolated build would fetch another.
# Python compiles bytecode on demand, and most files of the packages are never imported.
PIP := $(BIN)/python -m pip install --no-compile --quiet --disable-pip-version-check
# Sadik itself and an extra's packages. Its kernels are built apart from that, at the same time.
INSTALL := SADIK_BUILD=none $(PIP) --no-build-isolation -e
BUILD_EXT := $(BIN)/python setup.py --quiet build_ext --inplace

TOOLS := $(VENV)/.sadik-tools-$(VERSION)
INSTALLED := $(VENV)/.sadik-installed-$(VERSION)
TEST := $(VENV)/.sadik-test-$(VERSION)
APPS := $(VENV)/.sadik-apps-$(VERSION)
BENCH := $(VENV)/.sadik-bench-$(VERSION)

# Tests start hundreds of processes: without bytecode on disk each would compile every module anew.
unexport PYTHONDONTWRITEBYTECODE

# With ccache, a second clone or another branch compiles only the C files that differ. CC=cc turns that off.
ifeq ($(origin CC),default)
ifneq ($(shell command -v ccache),)
export CC := ccache cc
endif
endif

BUILD_LOG := build/make.log
DATA ?= sadik-data
ARGS ?=
TESTS ?=
SEEDS ?=
MINUTES ?= $(if $(SEEDS),,10)
PYTEST_OPTIONS ?=

.PHONY: help build kernels compile-all compile-kernels tools apps run wheels test check audit bench results debug test-all test-versions test-arm64 torture campaign mutants docs findings clean
.DEFAULT_GOAL := help

help:
	@echo 'make build    virtual environment in $(VENV), and all compiled code, as in a wheel; takes minutes'
	@echo 'make kernels  the same with only the kernels compiled, which is enough for everything but speed'
	@echo 'make run      a cluster of three nodes on this machine (DATA=directory, ARGS="--nodes 5 --sync always")'
	@echo 'make wheels   wheels of Sadik and its dependencies in dist/wheels, for servers without a compiler (ARGS=directory)'
	@echo 'make test     a short suite that covers every component (TESTS="tests/api -k scan": these tests instead)'
	@echo 'make test-all all tests on the full build: also comparisons with Redis, seeds, real processes and applications'
	@echo 'make test-versions  build and test with the lowest declared versions, and with the newest Python (ARGS=lowest, ARGS=newest)'
	@echo 'make test-arm64  the kernel tests and a mixed cluster on emulated arm64; needs micromamba and QEMU (TESTS=tests/storage: these instead)'
	@echo 'make check    ruff, mypy, and the rules of the tree'
	@echo 'make audit    known holes of the packages that are installed here; asks pypi.org'
	@echo 'make bench    the four hot paths, then micro benchmarks and what grows with the data (TESTS=benchmarks/hot_paths)'
	@echo 'make results  the tables of benchmarks/RESULTS.md (ARGS=--help)'
	@echo 'make debug    kernels with every check on, and their tests; make build goes back'
	@echo 'make torture  the tests that take minutes each'
	@echo 'make campaign the six laws, checked with new seeds on all cores (MINUTES=10 or SEEDS=2000, ARGS="--fail-fast")'
	@echo 'make mutants  known bugs planted one at a time: what notices each, after how many seeds (ARGS="--mutant Z4 --jobs 2")'
	@echo 'make docs     the parts of the manual that are made from code'
	@echo 'make findings the studies of docs/study/findings.md, and its plots; takes minutes'
	@echo 'make clean    forget everything built; data and $(VENV) stay'

# Packages are fetched while the code compiles.
TOGETHER = $(MAKE) --no-print-directory --silent --jobs=2

build: $(TOOLS)
	@+$(TOGETHER) $(INSTALLED) compile-all

# A node needs only the kernels. Without a current full build it runs the other modules as Python, more slowly.
kernels: $(TOOLS)
	@+$(TOGETHER) $(INSTALLED) compile-kernels

# The kernels, and the packages for the tests and checks.
tools: $(TOOLS)
	@+$(TOGETHER) $(TEST) compile-kernels

# The full build, and also Django, Celery and the other applications that deep tests run on Sadik.
apps: $(TOOLS)
	@+$(TOGETHER) $(APPS) compile-all

# setup.py compiles only what has changed.
compile-all:
	$(BUILD_EXT)

compile-kernels:
	SADIK_BUILD=kernels $(BUILD_EXT)

# An environment of another Python version is replaced; one of the right version is used as it is.
$(TOOLS):
	@command -v $(PYTHON) >/dev/null || { echo 'no $(PYTHON); on Debian: apt install python3-venv python3-dev gcc' >&2; exit 1; }
	@if [ "$$($(BIN)/python -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null)" != '$(VERSION)' ]; then \
	    echo 'making $(VENV) with $(PYTHON) $(VERSION)'; $(PYTHON) -m venv --clear $(VENV); fi
	@echo 'installing dependencies and building the kernels'
	$(PIP) 'setuptools>=84.2.1' 'Cython>=3.3.2'
	@touch $@

$(INSTALLED): pyproject.toml | $(TOOLS)
	$(INSTALL) '.[lmdb,lua]'
	@touch $@

$(TEST): pyproject.toml tests/constraints.txt | $(TOOLS)
	@echo 'installing the test tools'
	$(INSTALL) '.[test]' --constraint tests/constraints.txt
	@touch $@ $(INSTALLED)

$(APPS): $(TEST)
	@echo 'installing the applications'
	$(INSTALL) '.[test,apps]' --constraint tests/constraints.txt
	@touch $@

# The build shows its progress. Its warnings and errors go to a log, whose end is shown after a failure.
run:
	@mkdir -p $(dir $(BUILD_LOG))
	@$(MAKE) --no-print-directory --silent kernels 2>$(BUILD_LOG) || { tail -n 15 $(BUILD_LOG) >&2; \
	    echo 'the build failed; $(BUILD_LOG) has all its errors' >&2; exit 1; }
	@exec $(BIN)/sadik demo --data $(DATA) $(ARGS)

wheels:
	@PYTHON=$(PYTHON) sh docs/deploy/wheels.sh $(ARGS)

# Each worker takes whole files, in the order that tests/conftest.py gives them.
PARALLEL := -n auto --maxprocesses 4 --dist loadfile --no-loadscope-reorder

# The short suite: the tests in these files that are not marked `deep`. It has a line for each package of sadik/.
SHORT_SUITE := \
    tests/api/http/test_routes.py tests/api/resp/test_connection.py tests/api/resp/pubsub/test_subscriptions.py \
    tests/backup/test_directory.py tests/backup/test_merging.py \
    tests/causality \
    tests/cli/test_options.py tests/cli/test_values.py \
    tests/client/test_client.py \
    tests/commands/handlers/datatypes/test_strings.py tests/commands/handlers/datatypes/test_counters.py tests/commands/handlers/lua/test_script_flags.py \
    tests/comms/test_handshake.py tests/comms/test_mailbox.py tests/comms/test_peers.py \
    tests/env/test_files.py \
    tests/features/access/test_users.py tests/features/consistent/test_voting.py tests/features/transactions/test_transaction.py \
    tests/hashing \
    tests/kernels/test_merkle.py tests/kernels/test_ring.py tests/kernels/test_segment.py tests/kernels/test_vclock.py \
    tests/members/test_gossip.py tests/members/test_layout.py \
    tests/metrics \
    tests/node/coordinator/test_get_and_put.py tests/node/repair/hints/test_store.py tests/node/test_embedded.py tests/papers \
    tests/rdb/test_damage.py \
    tests/sim/runtime/test_loop.py tests/sim/scenarios/test_scenario.py \
    tests/storage/test_log_engine.py tests/storage/test_compaction.py \
    tests/study/test_catalogue.py tests/study/test_workloads.py \
    tests/testing/test_suites.py \
    tests/system/test_three_nodes.py tests/test_config.py

# Named tests run in one process, so that a debugger works.
test: tools
	@$(BIN)/python -m pytest $(PYTEST_OPTIONS) $(if $(TESTS),-m 'not torture' $(TESTS),$(PARALLEL) $(SHORT_SUITE))

test-all: apps
	$(BIN)/python -m pytest -m 'not torture' --hypothesis-profile deep --durations 60 $(PARALLEL) $(PYTEST_OPTIONS) $(TESTS)

test-versions:
	$(PYTHON) -m tests.version_bounds $(ARGS)

test-arm64: tools
	$(BIN)/python -m tests.arm64 $(TESTS)

# mypy runs beside the rules of the tree.
check: tools
	$(BIN)/ruff check .
	$(BIN)/mypy & types=$$!; $(BIN)/python -m pytest $(PYTEST_OPTIONS) tests/test_tree.py; rules=$$?; wait $$types && exit $$rules

audit: kernels
	$(PIP) pip-audit
	$(BIN)/python -m pip_audit --skip-editable

# The libraries stay apart: one of them brings a package `tests`, which would hide Sadik's.
LIBRARIES := $(VENV)/hot-paths

$(BENCH): benchmarks/hot_paths/requirements.txt tests/constraints.txt | build
	$(PIP) pytest pytest-benchmark pytest-timeout --constraint tests/constraints.txt
	$(PIP) --upgrade --target $(LIBRARIES) --requirement $<
	@rm -rf $(LIBRARIES)/tests
	@touch $@

MEASURE := PYTHONPATH=$(abspath $(LIBRARIES)) $(BIN)/python -m pytest --benchmark-enable --timeout 1800 \
    --benchmark-columns median,iqr,rounds

# pytest prints its tables at its end, so the hot paths have a run of their own.
bench: build $(BENCH)
	$(if $(TESTS),,$(MEASURE) benchmarks/hot_paths)
	$(MEASURE) $(or $(TESTS),benchmarks/micro benchmarks/growth)

results: build tools $(BENCH)
	PYTHONPATH=$(abspath $(LIBRARIES)) $(BIN)/python -m benchmarks.results $(ARGS)

debug: $(TEST)
	SADIK_DEBUG=1 $(BUILD_EXT)
	$(BIN)/python -m pytest $(or $(TESTS),tests/kernels) --timeout 600

torture: apps
	$(BIN)/python -m pytest -m torture --hypothesis-profile fresh --timeout 7200 $(TESTS)

# CI runs the first seeds of the last clean campaign, so commit the file that names them.
campaign: kernels
	$(BIN)/sadik sim campaign $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEEDS),--seeds $(SEEDS)) \
	    --jobs $(shell getconf _NPROCESSORS_ONLN) $(if $(filter --only-%,$(ARGS)),,--passed tests/sim/campaign/passed.json) $(ARGS)

mutants: tools
	$(BIN)/python -m tests.mutants $(ARGS)

docs: kernels
	$(BIN)/python -m docs.generated

findings: tools
	$(BIN)/python -m docs.findings

clean:
	rm -rf build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis .benchmarks
	rm -f $(VENV)/.sadik-* .built-*
	find sadik -name '*.so' -delete
	find sadik tests benchmarks -name __pycache__ -prune -exec rm -rf {} +
