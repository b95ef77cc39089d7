# Runs `make ci` for every change, and `make nightly` and `make search` once a day. A release calls
# this workflow, too. The tests need Debian, to compare with its etcd, and root, to inject network
# and disk faults.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      nightly: &nightly
        description: Also run `make nightly`
        type: boolean
        default: false
  workflow_call:
    inputs:
      nightly: *nightly

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    container: &debian
      image: debian:12
      options: --privileged --init # without --init, killed members remain as zombies
    timeout-minutes: 120
    steps:
      # Without git, the checkout has no history.
      - &git
        run: apt-get update -qq && apt-get install -qq -y ca-certificates git
      - &checkout
        uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/run --strict
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs-ci
          path: build/ci

  nightly:
    if: github.event_name == 'schedule' || inputs.nightly
    runs-on: ubuntu-24.04
    container: *debian
    timeout-minutes: 180
    steps:
      - *git
      - *checkout
      - uses: ./.github/actions/prepare
      # It installs Kubernetes and the Windows build of Python.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
          post-cleanup: none
      - run: make nightly
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs-nightly
          path: |
            build/nightly
            build/jepsen-*

  # New seeds give a different result each time, so neither a change nor a release waits for them.
  search:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    container: *debian
    timeout-minutes: 120
    steps:
      - *git
      - *checkout
      - uses: ./.github/actions/prepare
      - run: make search MINUTES=60
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs-search
          path: |
            build/search
            build/jepsen-*

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make test
      - run: make unit ARGS='tests/system/portable tests/testing'

  # The tests of `make wine`, on the real system.
  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install -c constraints.txt -r tests/system/portable/requirements.txt -e .
      - run: python -m pytest -q tests/system/portable tests/testing
