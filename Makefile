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
BY_PYTHON := tests/server/transport tests/server/http tests/server/api tests/client tests/embedded
# The compiled build: the whole package with its library. PYTHONSAFEPATH keeps the source out of its way.
COMPILED := build/compiled
ON_COMPILED := PYTHONSAFEPATH=1 PYTHONPATH=$(CURDIR)/$(COMPILED) $(BIN)/python
# Consensus and store alone compile in a fifth of the time: every run of the tests tries them.
CORE := build/core
# These tests also run on the compiled build, and so many runs of the simulator.
COMPILED_RUNS := 20
ON_BOTH := tests/core/raft tests/core/store tests/core/replica tests/embedded/test_odd_values.py \
           tests/server/http tests/server/api tests/core/mvcc tests/server/v3 \
           tests/system/conformance/test_keys.py tests/system/conformance/test_admin.py
# Real v3 clients: where they are installed, and their tests with the pinned versions.
CLIENTS      := build/v3-clients
CLIENT_TESTS := tests/system/v3_clients
# Under root, Patroni runs as the user postgres, who cannot run a Python in root's home directory.
CLIENT_PYTHON ?= $(shell /usr/bin/python3 -c 'import ensurepip, sys; assert sys.version_info >= (3, 11); \
    print(sys.executable)' 2>/dev/null || echo $(PYTHON))
# The percentage of the core's lines and branches that its own tests must reach.
CORE_COVERAGE := 90
# Further arguments for pytest, the benchmarks, the fault tests ...
ARGS ?=
# The tests start thousands of processes: each would compile anew what it needs of tests and harness.
export PYTHONDONTWRITEBYTECODE :=

# What a benchmark needs besides .venv.
NEEDS.plots        := $(PLOTS)
NEEDS.replicated   := $(VENV)-pysyncobj/.ready
OPTIONS.replicated := --pysyncobj $(VENV)-pysyncobj/bin/python

# Earlier names of targets, each with what it stands for.
ALIAS.scenarios    := unit tests/core/raft/test_scenarios.py
ALIAS.conformance  := unit tests/system/conformance
ALIAS.integration  := unit tests/system/integration
ALIAS.etcdctl-diff := test-slow tests/system/sidebyside/test_etcdctl_diff.py
ALIAS.fates        := sim-layers
ALIAS.observing    := jepsen fanout --seed $(SEED) \
                      --minutes $(if $(filter file,$(origin MINUTES)),10,$(MINUTES))
ALIAS.proxies      := bench proxy
ALIAS.passwords    := bench auth
$(foreach name,control migrate upgrades,$(eval ALIAS.$(name) := jepsen $(name)))
$(foreach name,plots watchers starting replicated capacity recovery observers page coldstart, \
    $(eval ALIAS.$(name) := bench $(name)))
ALIASES := $(patsubst ALIAS.%,%,$(filter ALIAS.%,$(.VARIABLES)))

.DEFAULT_GOAL := help
.PHONY: help venv run test docs fmt check touched lint types layering unit test-slow examples story \
        pythons lowest core on-core library compiled cover cover-core nightly sim sim-v3 sim-layers fuzz \
        mutants jepsen v3-clients image bench dist wheel deb installed release upgrade clean $(ALIASES)

help:
	@echo "Every target installs what it needs into $(VENV). ARGS are passed on:"
	@echo "make run ARGS='--nodes 5', make bench ARGS=watchers. CONTRIBUTING.md lists more targets."
	@awk -F ':.*## ' '/^##@ / { print "\n" substr($$0, 5) } \
	    /^[a-z-]+:.*## / { printf "  make %-9s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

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

##@ Getting started

run: $(KVRAFT) ## start a three-member cluster in memory; Ctrl-C stops it
	@echo "--- kvraftctl, for a second terminal: $(BIN)/kvraftctl" >&2
	@exec $(BIN)/kvraft dev $(ARGS)

# The types are checked beside the tests. If anything is wrong, they are checked again behind them, which
# takes seconds, so that no mistake stands only in the midst of the progress.
test: lint ## lint, type-check and run the tests; about 7 minutes on two cores
	@$(MAKE) --no-print-directory -j3 types core unit \
	    || { $(MAKE) --no-print-directory types; exit 1; }

docs: $(READY) ## build the manual into docs/_build/html
	@$(BIN)/python -m sphinx -q -W --keep-going -c docs -d docs/_build/trees . docs/_build/html
	@echo "open docs/_build/html/docs/index.html"

##@ Development

fmt: $(READY) ## format the code and sort its imports
	$(BIN)/ruff check --fix --quiet .
	$(BIN)/ruff format --quiet .

check: lint ## lint, type-check and run the tests of what differs from main; a minute
	@$(MAKE) --no-print-directory -j2 types touched

touched: $(READY)
	@tests=$$($(BIN)/python -m tests.support.touched) && echo "--- pytest $$tests" \
	    && $(BIN)/pytest -q -n $(JOBS) --dist worksteal $$tests $(ARGS)

lint: $(READY)
	@echo "--- ruff"
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check --quiet . || { echo "run 'make fmt'" >&2; exit 1; }
	@echo "--- import-linter"
	@report=$$($(BIN)/lint-imports --no-cache --no-logo) || { echo "$$report"; exit 1; }

# Niced, as tests that run meanwhile may measure something.
types: $(READY)
	@echo "--- mypy --strict"
	@nice $(BIN)/mypy

# The import contracts and the house style alone.
layering: lint
	$(BIN)/pytest -q tests/test_layering.py tests/test_tidy.py

unit: $(READY)
	@echo "--- pytest"
	@$(BIN)/pytest -q -n $(JOBS) --dist worksteal $(ARGS)

# Runs the manual's examples; ARGS=--update renews their output.
examples: $(READY)
	$(BIN)/python -m tests.docs $(ARGS)

# The tests, including the slow ones.
test-slow: $(READY)
	$(BIN)/pytest -q -n $(JOBS) --dist worksteal --slow $(ARGS)

# $(call python,VERSION): where it is, if it is. Under pyenv a version may be installed and not chosen.
python = $(firstword $(shell python$(1) -c 'import sys; print(sys.executable)' 2>/dev/null) \
    $(wildcard $(shell pyenv root 2>/dev/null)/versions/$(1).*/bin/python$(1)))

# The tests of what differs between Python versions. A version that PYTHONS names on the command
# line must be installed; one of the default list is skipped if it is not.
pythons:
	@$(foreach version,$(PYTHONS),$(if $(call python,$(version)), \
	    $(MAKE) --no-print-directory on-python$(version), \
	    echo "--- pytest on Python $(version): not run, there is no python$(version) here" \
	    $(if $(filter file,$(origin PYTHONS)),,&& false)) &&) true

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
# The same tests with the lowest versions that setup.cfg allows.
lowest:
	@$(PYTHON) -m venv --clear $(VENV)-lowest
	@sed -nE 's/^    ([a-zA-Z0-9_-]+) >= ([0-9.]+).*/\1==\2/p' setup.cfg > $(VENV)-lowest/lowest.txt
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

# Core and simulator on the compiled build; needs a C compiler.
compiled: library
	@if [ -e $(COMPILED)/.ready ]; then \
	    echo "--- pytest on the compiled build"; \
	    $(ON_COMPILED) -m pytest -q -n $(JOBS) --dist worksteal $(ON_BOTH) \
	        && $(ON_COMPILED) -m jepsen_like sim --seed $(SEED) --runs $(COMPILED_RUNS); \
	else \
	    echo "--- pytest on the compiled build: not run, there is no C compiler here"; \
	fi

cover: $(READY) ## run the tests with branch coverage
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -q --ignore tests/system/integration --ignore tests/system/conformance $(ARGS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report
	$(BIN)/coverage html --quiet

cover-core: $(READY)
	@echo "--- branch coverage of kvraft/core, by its own tests"
	@$(BIN)/coverage erase
	@$(BIN)/coverage run --source kvraft/core -m pytest -q tests/core
	@$(BIN)/coverage combine --quiet
	@$(BIN)/coverage report --fail-under $(CORE_COVERAGE)

# A failure in one part does not keep the others from running.
nightly: $(READY) ## run what `make test` leaves out, from slow tests to jepsen; 2 hours on two cores
	@$(MAKE) --no-print-directory -k test-slow cover-core compiled pythons mutants fuzz sim \
	    sim-v3 sim-layers v3-clients image jepsen

# Builds the container image on a local Debian, and runs it; 5 minutes. Without root, buildah or
# debootstrap, pytest reports that it did not run.
image: $(READY)
	@echo "--- pytest on the container image"
	@BUILD_IMAGE=1 $(BIN)/pytest -q tests/system/packaging/test_image.py $(ARGS)

# Kubernetes, Patroni, Traefik, CoreDNS and client libraries on the v3 API; installs 900 MB. Without
# micromamba, npm, PostgreSQL or etcdctl, pytest reports which tests did not run.
v3-clients: $(READY) $(CLIENTS)/python/.ready $(if $(shell command -v npm),$(CLIENTS)/node/.ready) \
            $(if $(shell command -v micromamba),$(CLIENTS)/conda/.ready)
	@echo "--- pytest with real v3 clients"
	@V3_CLIENTS="$(CURDIR)/$(CLIENTS)" PATH="$(CURDIR)/$(CLIENTS)/python/bin:$$PATH" \
	    $(BIN)/pytest -q $(CLIENT_TESTS) $(ARGS)

# Only the source archive of aetcd has its tests.
$(CLIENTS)/python/.ready: $(CLIENT_TESTS)/requirements.txt
	@$(CLIENT_PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/pip install --quiet --disable-pip-version-check -r $<
	@$(@D)/bin/pip download --quiet --disable-pip-version-check --no-deps --no-binary aetcd \
	    -c $< -d $(@D) aetcd
	@mkdir $(@D)/aetcd && tar -xf $(@D)/aetcd-*.tar.gz -C $(@D)/aetcd --strip-components 1
	@touch $@

$(CLIENTS)/node/.ready: $(CLIENT_TESTS)/package.json
	@rm -rf $(@D) && mkdir -p $(@D) && cp $< $(@D)
	@npm install --prefix $(@D) --loglevel error --ignore-scripts --no-audit --no-fund --no-update-notifier
	@touch $@

$(CLIENTS)/conda/.ready: $(CLIENT_TESTS)/conda.txt
	@rm -rf $(@D)
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(@D)" --override-channels -c conda-forge -f $<
	@touch $@

##@ Faults and speed

sim: $(READY) ## simulate whole clusters under faults: SEED=1 RUNS=2000; 8 to 16 minutes
	$(BIN)/python -m jepsen_like sim --seed $(SEED) --runs $(RUNS) $(ARGS)

# The same with v3 clients; 15 to 25 minutes.
sim-v3: $(READY)
	$(BIN)/python -m jepsen_like sim --v3 --seed $(SEED) --runs $(RUNS) $(ARGS)

# The same for fleet, flannel, confd and locks; 4 to 10 minutes.
sim-layers: $(READY)
	$(BIN)/python -m jepsen_like sim-layers --seed $(SEED) --runs $(RUNS) $(ARGS)

fuzz: $(READY) ## corrupt a small log in every way, cut the power at every step, fuzz the v3 parsers; 4 minutes
	$(BIN)/python -m jepsen_like fuzz $(ARGS)
	FUZZ_EXAMPLES=5000 $(BIN)/pytest -q -n $(JOBS) --slow --timeout 1200 -m hypothesis \
	    tests/lib/test_protobuf.py tests/server/http/test_header_blocks.py tests/server/http/test_http2.py

mutants: $(READY) ## inject known bugs, and check that each is caught; 2 minutes
	$(BIN)/python -m jepsen_like mutants $(ARGS)

jepsen: $(READY) ## run the fault matrix on real members: MINUTES=30; or ARGS=fanout, control, migrate, upgrades
	$(BIN)/python -m jepsen_like $(if $(filter-out -%,$(firstword $(ARGS))),,run --minutes $(MINUTES)) $(ARGS)

# A CoreOS guide from start to finish, on five hosts; ARGS='--kill 10' kills one of them.
story: $(READY)
	@$(BIN)/python -m tests.tools.lab.story $(ARGS)

bench: $(READY) $(NEEDS.$(firstword $(ARGS))) ## compare speed with a real etcd; 8 minutes; ARGS=--help lists the other benchmarks
	@$(BIN)/python -m benchmarks $(ARGS) $(OPTIONS.$(firstword $(ARGS)))

# Only plots need matplotlib, so it comes with the first of them.
$(PLOTS): $(READY)
	@echo "--- installing matplotlib into $(VENV): 150 MB"
	$(call install,$(VENV),$(PYTHON),.[plots])
	@touch $@

# By itself: neither kvraft nor its tests need it.
$(VENV)-pysyncobj/.ready:
	@$(PYTHON) -m venv $(VENV)-pysyncobj
	@$(VENV)-pysyncobj/bin/python -m pip install --quiet --disable-pip-version-check pysyncobj==0.3.17
	@touch $@

##@ Maintenance

# The source archive and the wheel.
dist: $(READY)
	@$(BIN)/python -c "import setuptools.build_meta as b; b.build_sdist('dist'); b.build_wheel('dist')" \
	    >/dev/null
	@ls dist/*

release: ## build and test everything that is published, into dist; 3 minutes per Python
	@packaging/release.sh $(foreach version,3.11 $(PYTHONS),$(call python,$(version)))

# The packages for Debian 12; needs a C compiler, and Python 3.11 in .venv.
deb: wheel
	@packaging/deb/build.sh $(BIN)/python "$$(ls -t dist/kvraft-*-cp311-*.whl | head -n 1)"
	@ls dist/*.deb

# Tests each wheel in dist as it is installed; 4 minutes per Python.
installed:
	@packaging/installed.sh $(foreach version,3.11 $(PYTHONS),$(call python,$(version)))

# The compiled wheel for this machine's Python; needs a C compiler.
wheel: $(READY)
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

# Installs kvraft and its tools.
venv: $(READY)

upgrade: ## pin the newest version of every dependency in constraints.txt
	$(PYTHON) -m venv --clear $(VENV)
	$(BIN)/python -m pip install --quiet --upgrade $(EDITABLE) '.[dev,plots]' auditwheel build patchelf
	sed -i '/^[^#]/d' constraints.txt
	$(BIN)/python -m pip freeze --all --exclude-editable --exclude pip >> constraints.txt
	touch $(KVRAFT) $(READY) $(PLOTS)

$(ALIASES):
	@$(MAKE) --no-print-directory $(firstword $(ALIAS.$@)) \
	    ARGS='$(wordlist 2,99,$(ALIAS.$@)) $(subst ','\'',$(ARGS))'

clean: ## remove everything that was generated, including .venv
	rm -rf $(VENV) $(VENV)-* build dist docs/_build htmlcov .coverage .coverage.* .hypothesis
	rm -rf .mypy_cache .pytest_cache .ruff_cache *.egg-info
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
