# Only Python (3.11 or newer) and a network are needed. Everything is installed into .venv: `make run`
# installs what kvraft itself needs, and the first target that needs tools adds them, so either may come
# first.
PYTHON ?= python3
VENV   := .venv
BIN    := $(VENV)/bin
# Newer than what is pinned when kvraft is installed, and when its tools are, too.
KVRAFT := $(VENV)/.kvraft
READY  := $(VENV)/.ready
PLOTS  := $(VENV)/.plots
PINNED := setup.cfg pyproject.toml constraints.txt
# A copy of the sources that `pip install '.[confd]'` leaves there: every target would run it.
COPY   := $(wildcard $(VENV)/lib/python3*/site-packages/kvraft)

# Simulator: the first seed, and how many seeds are run from there on.
SEED ?= 1
RUNS ?= 2000
# Real members: how long all stages of the fault matrix may take together.
MINUTES ?= 30
# Tests run on this many processes: two for each core, as members, clients and keys are often waited for.
JOBS ?= $(shell echo $$(( $$(getconf _NPROCESSORS_ONLN) * 2 )))
# By a plain path: the import hook of the other mode costs every start of a program 10 ms. Bytecode is
# made at once, as any other installation does; without it a start takes twice as long.
EDITABLE := --config-settings editable_mode=compat -e
# The tests of what differs most between versions of Python also run on these, where they are installed.
PYTHONS ?= 3.12 3.13 3.14
BY_PYTHON := tests/server/transport tests/server/api tests/client tests/embedded
# The compiled build: the whole package with its library. PYTHONSAFEPATH keeps the source out of its way.
COMPILED := build/compiled
ON_COMPILED := PYTHONSAFEPATH=1 PYTHONPATH=$(CURDIR)/$(COMPILED) $(BIN)/python
# Consensus and store alone compile in a fifth of the time: every run of the tests tries them.
CORE := build/core
# These tests also run on the compiled build, and so many runs of the simulator.
COMPILED_RUNS := 20
ON_BOTH := tests/core/raft tests/core/store tests/core/replica tests/embedded/test_odd_values.py \
           tests/system/conformance/test_keys.py tests/system/conformance/test_admin.py
# Further arguments for pytest, the benchmarks, the fault tests ...
ARGS ?=
# The tests start thousands of processes: each would compile anew what it needs of tests and harness.
export PYTHONDONTWRITEBYTECODE :=

.DEFAULT_GOAL := help
.PHONY: help venv run test check touched core on-core nightly fmt lint types layering library unit pythons lowest \
        test-slow scenarios conformance integration etcdctl-diff sim jepsen fuzz mutants \
        observing story migrate fates control bench plots watchers starting replicated capacity \
        recovery proxies observers passwords page coldstart cover docs dist wheel deb compiled examples \
        upgrade upgrades clean release installed

help:
	@echo "Every target installs what it needs by itself, into $(VENV). ARGS are handed on:"
	@echo "make run ARGS='--nodes 5', make integration ARGS='-k proxy'."
	@awk -F ':.*## ' '/^##@ / { print "\n" substr($$0, 5) } \
	    /^[a-z-]+:.*## / { printf "  make %-13s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# $(call install,DIRECTORY,PYTHON,WHAT). One at a time: `make run` and `make test` may be typed at once.
# setuptools, which builds the package in an environment of its own, is pinned through
# PIP_BUILD_CONSTRAINT; before pip 25.3, through PIP_CONSTRAINT.
define install
	@$(2) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	    || { echo "kvraft needs Python 3.11 or newer; say PYTHON=/path/to/it" >&2; exit 1; }
	@exec 9<Makefile && flock 9 && $(2) -m venv $(1) \
	    && PIP_CONSTRAINT=$(CURDIR)/constraints.txt PIP_BUILD_CONSTRAINT=$(CURDIR)/constraints.txt \
	    $(1)/bin/python -m pip install --quiet --disable-pip-version-check $(EDITABLE) '$(3)'
endef

$(KVRAFT): $(PINNED) $(COPY)
	@echo "--- installing kvraft into $(VENV): 80 MB, about 20 seconds the first time"
	$(call install,$(VENV),$(PYTHON),.)
	@$(BIN)/python -m compileall -q kvraft kvraft_cli
	@touch $@

$(READY): $(PINNED) $(COPY)
	@echo "--- installing kvraft and its tools into $(VENV): 450 MB, about a minute the first time"
	$(call install,$(VENV),$(PYTHON),.[dev])
	@$(BIN)/python -m compileall -q kvraft kvraft_cli jepsen_like benchmarks
	@touch $(KVRAFT) $@

##@ To begin with

run: $(KVRAFT) ## start a cluster of three on this machine, to try things out; Ctrl-C ends it
	@echo "--- kvraftctl, for a second terminal: $(BIN)/kvraftctl" >&2
	@exec $(BIN)/kvraft dev $(ARGS)

# The types are checked beside the tests. If anything is wrong, they are checked again behind them, which
# takes seconds, so that no mistake stands only in the midst of the progress.
test: lint ## everything that has to pass: linter, types and tests; 5 minutes on two cores
	@$(MAKE) --no-print-directory -j3 types core unit \
	    || { $(MAKE) --no-print-directory types; exit 1; }

docs: $(READY) ## the manual, into docs/_build/html
	@$(BIN)/python -m sphinx -q -W --keep-going -c docs -d docs/_build/trees . docs/_build/html
	@echo "open docs/_build/html/docs/index.html"

##@ While you change it

fmt: $(READY) ## put the code into shape
	$(BIN)/ruff check --fix --quiet .
	$(BIN)/ruff format --quiet .

check: lint ## after an edit: linter, types, and the tests of what differs from main; a minute
	@$(MAKE) --no-print-directory -j2 types touched

touched: $(READY)
	@tests=$$($(BIN)/python -m tests.support.touched) && echo "--- pytest $$tests" \
	    && $(BIN)/pytest -q -n $(JOBS) --dist worksteal $$tests $(ARGS)

lint: $(READY)
	@echo "--- ruff"
	@$(BIN)/ruff check .

# Niced, as tests that run meanwhile may measure something.
types: $(READY)
	@echo "--- mypy --strict"
	@nice $(BIN)/mypy

layering: $(READY) ## who may import what, and house style, in ten seconds
	$(BIN)/pytest -q tests/test_layering.py tests/test_tidy.py

unit: $(READY)
	@echo "--- pytest"
	@$(BIN)/pytest -q -n $(JOBS) --dist worksteal $(ARGS)

scenarios: $(READY) ## the written Raft scenarios
	$(BIN)/pytest -q tests/core/raft/test_scenarios.py $(ARGS)

conformance: $(READY) ## replay the recorded cases against kvraft
	$(BIN)/pytest -q -n $(JOBS) tests/system/conformance $(ARGS)

integration: $(READY) ## real processes, driven from outside
	$(BIN)/pytest -q -n $(JOBS) --dist worksteal tests/system/integration $(ARGS)

examples: $(READY) ## run the manual's examples (ARGS=--update: renew what they show)
	$(BIN)/python -m tests.docs $(ARGS)

test-slow: $(READY) ## the tests, including the slow ones
	$(BIN)/pytest -q -n $(JOBS) --dist worksteal --slow $(ARGS)

# $(call python,VERSION): where it is, if it is. Under pyenv a version may be installed and not chosen.
python = $(firstword $(shell python$(1) -c 'import sys; print(sys.executable)' 2>/dev/null) \
    $(wildcard $(shell pyenv root 2>/dev/null)/versions/$(1).*/bin/python$(1)))

pythons: ## the tests of what differs between versions of Python, on PYTHONS="3.12 3.13 3.14"
	@$(foreach version,$(PYTHONS),$(if $(call python,$(version)), \
	    $(MAKE) --no-print-directory on-python$(version), \
	    echo "--- pytest on Python $(version): not run, there is no python$(version) here") &&) true

on-python%: $(VENV)-%/.ready
	@echo "--- pytest on Python $*"
	@$(VENV)-$*/bin/pytest -q -n $(JOBS) --dist worksteal $(BY_PYTHON) $(ARGS)

# Otherwise make removes it as an intermediate file, and installs everything again next time.
.PRECIOUS: $(VENV)-%/.ready
$(VENV)-%/.ready: $(PINNED)
	@echo "--- installing kvraft and its tools into $(VENV)-$*"
	$(call install,$(VENV)-$*,$(call python,$*),.[dev])
	@touch $@

# Tools stay at their pinned versions; what kvraft imports gets the lowest one that it allows.
lowest: ## the same tests with the lowest versions of everything that setup.cfg allows
	@$(PYTHON) -m venv --clear $(VENV)-lowest
	@sed -nE 's/^    ([a-z_]+) >= ([0-9.]+).*/\1==\2/p' setup.cfg > $(VENV)-lowest/lowest.txt
	@$(VENV)-lowest/bin/python -m pip install --quiet --disable-pip-version-check \
	    -c $(VENV)-lowest/lowest.txt $(EDITABLE) '.[dev]'
	@$(VENV)-lowest/bin/pytest -q -n $(JOBS) --dist worksteal $(BY_PYTHON) tests/server/discovery \
	    tests/server/proxy $(ARGS)

# Where there is no C compiler, only the plain build can be tested.
core:
	@if command -v cc >/dev/null; then $(MAKE) --no-print-directory on-core; \
	    else echo "--- pytest on the compiled core: not run, there is no C compiler here"; fi

# Beside the other tests: what it prints comes at its end.
on-core: $(CORE)/.ready
	@PYTHONSAFEPATH=1 PYTHONPATH=$(CURDIR)/$(CORE) nice $(BIN)/python -m pytest -q tests/core/raft tests/core/store \
	    tests/embedded/test_odd_values.py >$(CORE).log 2>&1 || { cat $(CORE).log; exit 1; }
	@echo "--- pytest on the compiled core: $$(tail -n 1 $(CORE).log)"

library:
	@if command -v cc >/dev/null; then $(MAKE) --no-print-directory $(COMPILED)/.ready; fi

compiled: library ## core, store, replica and the simulator on the compiled build; needs a C compiler
	@if [ -e $(COMPILED)/.ready ]; then \
	    echo "--- pytest on the compiled build"; \
	    $(ON_COMPILED) -m pytest -q -n $(JOBS) --dist worksteal $(ON_BOTH) \
	        && $(ON_COMPILED) -m jepsen_like sim --seed $(SEED) --runs $(COMPILED_RUNS); \
	else \
	    echo "--- pytest on the compiled build: not run, there is no C compiler here"; \
	fi

cover: $(READY) ## the tests with coverage
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -q --ignore tests/system/integration --ignore tests/system/conformance $(ARGS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report
	$(BIN)/coverage html --quiet

# A failure in one part does not keep the others from running.
nightly: $(READY) ## what `make test` leaves out, from slow tests to jepsen; 80 minutes on two cores
	@$(MAKE) --no-print-directory -k test-slow compiled pythons mutants fuzz sim fates jepsen

##@ Simulated and real clusters under faults

sim: $(READY) ## simulate whole clusters under faults: SEED=1 RUNS=2000; 8 to 16 minutes
	$(BIN)/python -m jepsen_like sim --seed $(SEED) --runs $(RUNS) $(ARGS)

fuzz: $(READY) ## damage a small log in every way, and cut the power at every moment; 2 minutes
	$(BIN)/python -m jepsen_like fuzz $(ARGS)

mutants: $(READY) ## plant known bugs, see that the run named for each finds it; 2 minutes
	$(BIN)/python -m jepsen_like mutants $(ARGS)

fates: $(READY) ## let fleets, networks, locks and files live through faults: SEED=1 RUNS=2000; 4 to 10 minutes
	$(BIN)/python -m jepsen_like fates --seed $(SEED) --runs $(RUNS) $(ARGS)

jepsen: $(READY) ## the whole fault matrix on real members: MINUTES=30
	$(BIN)/python -m jepsen_like run --minutes $(MINUTES) $(ARGS)

observing: MINUTES := 10
observing: $(READY) ## hold 20 000 watchers at observers while everybody is struck: MINUTES=10 SEED=1
	$(BIN)/python -m jepsen_like observing --minutes $(MINUTES) --seed $(SEED) $(ARGS)

upgrades: $(READY) ## from released packages to those of today, member by member under load; 3 minutes, at first 10
	@$(BIN)/python -m jepsen_like upgrades $(ARGS)

##@ Beside a real etcd (Debian: etcd-server, etcd-client), and how fast

etcdctl-diff: $(READY) ## Debian's etcdctl on kvraft and on a real etcd: what differs
	@$(BIN)/pytest -q --slow tests/system/sidebyside/test_etcdctl_diff.py $(ARGS)

control: $(READY) ## the harness on a real etcd and on kvraft: stale reads have to be found on both; 3 minutes
	@$(BIN)/python -m jepsen_like control $(ARGS)

story: $(READY) ## a guide from its first line to its last, on five hosts; ARGS='--kill 10': one of them dies
	@$(BIN)/python -m tests.tools.lab.story $(ARGS)

migrate: $(READY) ## move from a real etcd to kvraft under load, compare; 2 minutes (needs etcd-server)
	$(BIN)/python -m jepsen_like migrate $(ARGS)

bench: $(READY) ## compare with a real etcd, and with our goals; 8 minutes (needs etcd-server, wrk)
	@$(BIN)/python -m benchmarks.compare $(ARGS)

# Only pictures need matplotlib, so it comes with the first of them.
$(PLOTS): $(READY)
	@echo "--- installing what draws pictures into $(VENV): 150 MB"
	$(call install,$(VENV),$(PYTHON),.[plots])
	@touch $@

plots: $(PLOTS) ## pictures of speed by connections, members and keys, into docs/plots; 10 minutes
	@$(BIN)/python -m benchmarks.plots $(ARGS)

watchers: $(READY) ## one change to ten thousand watchers, directly and through proxies; 3 minutes
	@$(BIN)/python -m benchmarks.watchers $(ARGS)

starting: $(READY) ## the first write of new members, and a restart with a million keys; 5 minutes
	@$(BIN)/python -m benchmarks.starting $(ARGS)

# By itself: neither kvraft nor its tests need it.
$(VENV)-pysyncobj/.ready:
	@$(PYTHON) -m venv $(VENV)-pysyncobj
	@$(VENV)-pysyncobj/bin/python -m pip install --quiet --disable-pip-version-check pysyncobj==0.3.17
	@touch $@

replicated: $(READY) $(VENV)-pysyncobj/.ready ## replicated writes a second, beside PySyncObj; 5 minutes
	@$(BIN)/python -m benchmarks.replicated --pysyncobj $(VENV)-pysyncobj/bin/python $(ARGS)

capacity: $(READY) ## how many connections, watchers and keys one member holds; 5 minutes
	@$(BIN)/python -m benchmarks.capacity $(ARGS)

recovery: $(READY) ## how long writes stand still when the leader is killed, beside a real etcd; 5 minutes
	@$(BIN)/python -m benchmarks.recovery $(ARGS)

proxies: $(READY) ## how fast requests are through a proxy, ours and etcd's
	@$(BIN)/python -m benchmarks.proxy $(ARGS)

observers: $(READY) ## what observers cost the members, and how soon they hear of a change; 2 minutes
	@$(BIN)/python -m benchmarks.observers $(ARGS)

passwords: $(READY) ## what users and passwords cost a request, beside a real etcd; 2 minutes
	@$(BIN)/python -m benchmarks.auth $(ARGS)

page: $(READY) ## how quick the web page is, and what it costs other clients (needs chromium)
	@$(BIN)/python -m benchmarks.page

coldstart: $(READY) ## how long one kvraftctl get takes, from fork to exit
	@$(BIN)/python -m benchmarks.coldstart $(ARGS)

##@ Packages and the environment

dist: $(READY) ## the source archive and the wheel, into dist
	@$(BIN)/python -c "import setuptools.build_meta as b; b.build_sdist('dist'); b.build_wheel('dist')" \
	    >/dev/null
	@ls dist/*

release: ## all that is published, into dist, each tried by itself; needs a C compiler; 3 minutes a Python
	@packaging/release.sh $(foreach version,3.11 $(PYTHONS),$(call python,$(version)))

deb: wheel ## the packages for Debian 12, into dist; needs a C compiler, and Python 3.11 in .venv
	@packaging/deb/build.sh $(BIN)/python "$$(ls -t dist/kvraft-*-cp311-*.whl | head -n 1)"
	@ls dist/*.deb

installed: ## tests on each wheel in dist, as it is installed; 4 minutes a Python
	@packaging/installed.sh $(foreach version,3.11 $(PYTHONS),$(call python,$(version)))

wheel: $(READY) ## the compiled wheel for this machine's Python, into dist; needs a C compiler
	@KVRAFT_COMPILED=1 $(BIN)/python -c "import setuptools.build_meta as b; b.build_wheel('dist')" \
	    >/dev/null
	@ls dist/*.whl

# $(call compile,DIRECTORY,WHAT): see setup.py.
define compile
	@rm -rf $(1) && mkdir -p $(1)
	@KVRAFT_COMPILED=$(2) nice $(BIN)/python setup.py -q build --build-lib $(1) >$(1).log 2>&1 \
	    || { cat $(1).log; exit 1; }
	@touch $(1)/.ready
endef

$(COMPILED)/.ready: $(READY) setup.py $(shell find kvraft kvraft_cli -name '*.py')
	@echo "--- compiling: a minute and a half on one core"
	$(call compile,$(COMPILED),1)

$(CORE)/.ready: $(READY) setup.py $(shell find kvraft kvraft_cli -name '*.py')
	@echo "--- compiling the core: half a minute on one core"
	$(call compile,$(CORE),core)

venv: $(READY) ## install kvraft and its tools into .venv

upgrade: ## take the newest versions of everything into constraints.txt
	$(PYTHON) -m venv --clear $(VENV)
	$(BIN)/python -m pip install --quiet --upgrade $(EDITABLE) '.[dev,plots]' auditwheel build patchelf
	sed -i '/^[^#]/d' constraints.txt
	$(BIN)/python -m pip freeze --all --exclude-editable --exclude pip >> constraints.txt
	touch $(KVRAFT) $(READY) $(PLOTS)

clean: ## remove everything that was made here, .venv too
	rm -rf $(VENV) $(VENV)-* build dist docs/_build htmlcov .coverage .coverage.* .hypothesis
	rm -rf .mypy_cache .pytest_cache .ruff_cache *.egg-info
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
