# Needs python >= 3.14 and make. Everything else is installed into .venv, once (see the stamp files).

# The system's Python comes first if it is new enough. It is built with optimizations, and so takes a
# fifth less time than one that pyenv has built.
SUITABLE := import ensurepip, sys; sys.exit(sys.version_info < (3, 14))
PYTHON ?= $(shell /usr/bin/python3 -c '$(SUITABLE)' 2>/dev/null && echo /usr/bin/python3 || echo python3)
VENV := .venv
BIN := $(VENV)/bin
SITE_VENV := build/site-venv
# editable_mode: without it, a clone named kvstore hides the package from Python started above it.
# --prefer-binary: the newest cryptography and bcrypt have no wheel for Intel Macs, and need Rust.
PIP := PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_CONFIG_SETTINGS=editable_mode=compat \
	$(BIN)/python -m pip install --quiet --prefer-binary
UV := $(BIN)/uv pip install --quiet --python $(BIN)/python --config-setting editable_mode=compat
# The tests get fixed versions, because a new warning would fail them. `make cluster` gets the newest.
CONSTRAINTS := tests/constraints.txt
PINNED := --constraint $(CONSTRAINTS)
ARGS ?=
SEEDS ?= 100
DAYS ?= 1
START ?= 0
BINARY ?=
# A module stays on one worker, so that its shared cluster starts only once.
PYTEST := $(BIN)/python -m pytest -n auto --dist loadfile --no-loadscope-reorder
SHORT := --shard -m 'not medium and not long'
CORE := tests/raft $(addprefix tests/server/,storage mvcc apply auth lease membership identity node watch)
# Tests start thousands of processes. Each starts in half the time if modules stay compiled.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help cluster chaos tools quick test test-long test-upgrade test-kube test-patroni test-large docs site conformance lint format proto sim days differential mutants drawn-mutants constraints hunts fuzz bench bench-monitor floods leaks restart-memory growth failover rolling clean

help:
	@echo "Use:"
	@echo "  make cluster       run three members on this machine until Ctrl-C (ARGS='--size 5 --ephemeral')"
	@echo "  make chaos         test a cluster under faults, in three minutes (ARGS=--every-fault)"
	@echo "  make tools         install etcd and the clients of the long tests into .venv"
	@echo "  make clean         remove .venv, build and caches"
	@echo
	@echo "Test:"
	@echo "  make lint          run ruff, the rules on statements, mypy and the import contracts"
	@echo "  make quick         lint, then run the core's tests"
	@echo "  make test          run the short tests, in about two minutes (ARGS='tests/raft -k vote')"
	@echo "  make test-long     run all the others: real processes, mixed faults, more seeds and examples"
	@echo "                     (ARGS=--changed-since=main runs only those that you added or changed,"
	@echo "                     and ARGS=--fixed-set those that every run of CI has)"
	@echo "  make test-upgrade  check data and rolling upgrades of earlier releases"
	@echo "  make test-kube     run kube-apiserver on a cluster (it must be on PATH)"
	@echo "  make test-patroni  run Patroni on a cluster (needs PostgreSQL)"
	@echo "  make differential  compare responses with etcd's (ARGS='--seeds 500')"
	@echo "  make sim           simulate clusters with faults (SEEDS=1000 ARGS='--members 5')"
	@echo "  make days          simulate days of operation (SEEDS=20 DAYS=5 START=1000)"
	@echo "  make fuzz          fuzz the decoders (ARGS='http2-frames --seconds 60')"
	@echo "  make mutants       check that deliberate bugs are caught (ARGS='--half sim --jobs 2')"
	@echo "  make drawn-mutants  try 200 random changes of the core against its short tests (ARGS=--help)"
	@echo "  make hunts         look for etcd's known bugs in kvstore (or BINARY=/path/to/etcd)"
	@echo
	@echo "Measure, side by side with etcd:"
	@echo "  make bench         throughput and CPU time (ARGS=--quick, --json-api or --tls; most gRPC loads need ETCD_BENCHMARK=/path/to/it)"
	@echo "  make bench-monitor  cost of kvstore monitor, without etcd (ARGS='--against CHECKOUT' counts instructions)"
	@echo "  make growth        cost of a call as keys and members grow"
	@echo "  make floods        a quiet client during floods; elections and stalls during bulk work"
	@echo "  make leaks         memory after 5,000 and 50,000 calls or connections of each kind"
	@echo "  make restart-memory  memory of a start, against that of running (ARGS='--limit 512')"
	@echo "  make failover      outage and errors after the leader is killed (ARGS='--kills 10')"
	@echo "  make rolling       failed calls during rolling restarts (ARGS='--restarts 100')"
	@echo "  make test-large    maintenance under load with a million keys (needs root)"
	@echo
	@echo "Generate:"
	@echo "  make docs          all generated pages in docs/reference"
	@echo "  make site          the manual as a web site with search, in build/site/html"
	@echo "  make conformance   only docs/internals/conformance.md"
	@echo "  make proto         kvstore/pb from proto/"
	@echo "  make constraints   tests/constraints.txt, with the newest versions that pyproject.toml allows"
	@echo "  make format        format the code with ruff"

# An environment works only in the folder and with the Python that it was made for. Every run checks
# that, and touches the stamp only if there is something to install. Without PYTHON=, any Python stays.
USABLE := import os, site, sys; sys.exit(sys.version_info < (3, 14) or not os.path.isdir(site.getsitepackages()[0]))
WHICH := import os, sys; print(os.path.realpath(sys.base_prefix), sys.version)
WANTED = $(if $(filter file,$(origin PYTHON)),$(BIN)/python,$(PYTHON))
$(VENV)/created: FORCE
	@set -e; \
	if [ ! -f $(BIN)/activate ]; then why="is incomplete"; \
	elif ! grep -qs '^relocatable' $(VENV)/pyvenv.cfg \
		&& ! [ "$$(set +e; . $(BIN)/activate; printf %s "$$VIRTUAL_ENV")/bin" -ef $(BIN) ]; then why="was made in another folder"; \
	elif ! $(BIN)/python -c '$(USABLE)' 2>/dev/null; then why="has no usable Python"; \
	elif [ "$$($(BIN)/python -c '$(WHICH)')" != "$$($(WANTED) -c '$(WHICH)' 2>/dev/null)" ]; then why="has another Python"; \
	elif [ -f $@ ]; then exit; \
	else $(BIN)/python -m pip --version >/dev/null 2>&1 || $(BIN)/python -m ensurepip --default-pip; touch $@; exit; \
	fi; \
	python=$$($(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14) or print(sys._base_executable))') \
		|| { echo "$(PYTHON) is not Python 3.14 or newer. Name one: make PYTHON=python3.15 ..."; exit 1; }; \
	if [ -f $(VENV)/pyvenv.cfg ]; then \
		mkdir -p build; old=$$(mktemp -d build/old.XXXXXX)/venv; \
		echo "$(VENV) $$why. Moving it to $$old, with any packages that you added, until make clean."; \
		mv $(VENV) $$old; \
	fi; \
	echo "Installing into $(VENV), once, with $(PYTHON)."; \
	"$$python" -m venv $(VENV); \
	touch $@

FORCE:

# An install may be interrupted. pip would then take a half-unpacked package for installed, although
# it lacks the file INSTALLER, which comes last.
BEGIN_INSTALL = rm -f $@ $(VENV)/installed; \
	for each in $(VENV)/lib/*/site-packages/*.dist-info; do \
		[ ! -d "$$each" ] || [ -f "$$each/INSTALLER" ] || { echo "Removing the unfinished $$each."; rm -r "$$each"; }; \
	done

$(VENV)/installed: pyproject.toml $(VENV)/created
	@$(BEGIN_INSTALL)
	@$(PIP) --editable .
	@touch $@

# uv takes seconds where pip takes a minute. But only pip knows of a mirror in pip's configuration.
$(VENV)/installed-test: pyproject.toml $(CONSTRAINTS) $(VENV)/created
	@$(BEGIN_INSTALL)
	@{ $(PIP) $(PINNED) uv && $(UV) $(PINNED) --build-constraint $(CONSTRAINTS) --editable '.[test]'; } \
		|| $(PIP) $(PINNED) --editable '.[test]'
	@-$(BIN)/python -m compileall -qq -j0 kvstore raft jepsen  # once, and not in every worker
	@touch $@ $(VENV)/installed

# Anything unavailable here (no apt, no npm) is reported in one line, and its tests are skipped.
$(VENV)/installed-clients: tests/clients/install.py $(VENV)/created | $(VENV)/installed-test
	@$(BIN)/python -m tests.clients.install
	@touch $@

cluster: $(VENV)/installed
	@exec $(BIN)/kvstore local $(ARGS)

chaos: $(VENV)/installed
	@exec $(BIN)/kvstore chaos $(ARGS)

tools: $(VENV)/installed-test $(VENV)/installed-clients

quick: lint
	$(PYTEST) $(SHORT) $(CORE) $(ARGS)

test: $(VENV)/installed-test
	$(PYTEST) $(SHORT) $(ARGS)

test-long: $(VENV)/installed-test $(VENV)/installed-clients
	$(PYTEST) -m 'medium or long or hypothesis' --hypothesis-profile=thorough $(ARGS)

test-upgrade: $(VENV)/installed-test
	$(BIN)/python -m pytest -v tests/upgrade $(ARGS)

docs: $(VENV)/installed-test
	$(BIN)/python -m tests.docs.generate

# The generator gets an environment of its own, so the site needs none of kvstore's dependencies.
$(SITE_VENV)/installed: $(CONSTRAINTS)
	$(PYTHON) -m venv --clear $(SITE_VENV)
	$(SITE_VENV)/bin/python -m pip install --quiet --disable-pip-version-check $(PINNED) zensical
	@touch $@

site: $(SITE_VENV)/installed
	$(SITE_VENV)/bin/python -m tests.docs.website
	$(SITE_VENV)/bin/python -m zensical build --strict --config-file build/site/mkdocs.yml
	@echo "To read it, run: python3 -m http.server --bind 127.0.0.1 --directory build/site/html"

conformance: $(VENV)/installed-test
	$(BIN)/python -m tests.conformance.report

test-patroni: $(VENV)/installed-test
	$(PIP) 'patroni[etcd3]>=4.1,<5' 'psycopg[binary]>=3.3,<4'
	PATRONI=1 $(BIN)/python -m pytest tests/clients/test_patroni.py $(ARGS)

# Without the real kube-apiserver, its tests are skipped and say why.
test-kube: $(VENV)/installed-test $(VENV)/installed-clients
	$(BIN)/python -m pytest -v tests/kube $(ARGS)

lint: $(VENV)/installed-test
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python -m tests.lint.statements kvstore raft jepsen proto
	$(BIN)/mypy
	@$(BIN)/lint-imports --no-cache --no-logo

format: $(VENV)/installed-test
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

proto: $(VENV)/installed-test
	$(BIN)/python proto/generate.py

sim: $(VENV)/installed-test
	$(BIN)/python -m jepsen sim --seeds $(SEEDS) $(ARGS)

days: $(VENV)/installed-test
	$(BIN)/python -m jepsen sim --days $(DAYS) --seeds $(SEEDS) --start $(START) $(ARGS)

differential: $(VENV)/installed-test
	$(BIN)/python -m tests.differential.run $(ARGS)

# Finds go to tests/fuzz/found, where `make test` tries them again.
fuzz: $(VENV)/installed-test
	$(PIP) $(PINNED) --group fuzz
	$(BIN)/python -m tests.fuzz $(ARGS)

mutants: $(VENV)/installed-test
	@$(BIN)/python -m tests.mutants.written $(ARGS)

drawn-mutants: $(VENV)/installed-test
	@$(BIN)/python -m tests.mutants.drawn $(ARGS)

# It installs nothing from the file, so it also works when the old versions no longer do.
constraints: | $(VENV)/created
	@$(PIP) uv
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.14 --extra test --group clients --group site \
		--no-annotate --custom-compile-command 'make constraints' --output-file $(CONSTRAINTS) pyproject.toml

hunts: $(VENV)/installed-test
	$(if $(BINARY),E2E_PROGRAM=etcd ETCD_BIN='$(BINARY)') $(BIN)/python -m pytest -v tests/regressions/hunts -k 'not brief and not the_checks' $(ARGS)

test-large: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.large $(ARGS)

bench: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.etcd_loads $(ARGS)

bench-monitor: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.monitor $(ARGS)

floods: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.floods $(ARGS)

leaks: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.leaks $(ARGS)

restart-memory: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.restart_memory $(ARGS)

growth: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.growth $(ARGS)

failover: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.failover $(ARGS)

rolling: $(VENV)/installed-test
	$(BIN)/python -m tests.bench.rolling $(ARGS)

clean:
	rm -rf $(VENV) build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis
