# Runs `make ci` for every change, and `make nightly` once a day. The tests need Debian, to compare
# with its etcd, and root, to inject network and disk faults.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    container:
      image: debian:12
      options: --privileged
    timeout-minutes: 180
    steps:
      - run: apt-get update -qq && apt-get install -qq -y git make python3-dev python3-venv
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run --strict
      # The job below tests the other Pythons. This image lacks micromamba, which installs Kubernetes
      # and the Windows build of Python.
      - if: github.event_name == 'schedule'
        run: |
          make nightly ALLOW='newest-python v3-clients wine'

  # Debian 12 has only Python 3.11.
  pythons:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.13", "3.14"]
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make pythons PYTHONS=${{ matrix.python }}

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make test
      - run: make unit ARGS='tests/system/portable tests/testing'

  # The tests of `make wine`, on the real system.
  windows:
    runs-on: windows-2025
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install -c constraints.txt -r tests/system/portable/requirements.txt -e .
      - run: python -m pytest -q tests/system/portable tests/testing
