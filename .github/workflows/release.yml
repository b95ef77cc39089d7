# A tag like v0.2.0 publishes the output of `make release`. A manual run only stores the artifacts.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    # The compiled build needs the build system's C library or a newer one, and must run on Debian 12.
    container:
      image: debian:12
      options: --privileged # for the image and the fault matrix
    timeout-minutes: 120
    steps:
      - run: apt-get update -qq && apt-get install -qq -y gcc gh git make python3-dev python3-venv
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the fault matrix upgrades from earlier releases
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The interpreters of actions/setup-python need the newer C library of the runner.
      - run: |
          python3 -m venv /opt/uv && /opt/uv/bin/pip install --quiet uv==0.13.15
          UV_PYTHON_BIN_DIR=/usr/local/bin /opt/uv/bin/uv python install 3.12 3.13 3.14
      - run: make release
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
      - if: github.ref_type == 'tag'
        run: |
          ls "dist/kvraft-${GITHUB_REF_NAME#v}.tar.gz" # the tag must match the package version
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --generate-notes
        env:
          GH_TOKEN: ${{ github.token }}
