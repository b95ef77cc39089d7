# A tag like v0.2.0 runs the tests, and then publishes the output of `make release` for x86-64 and
# Arm as a GitHub release. A manual run only stores the artifacts.
#
# The upload to PyPI is off. To enable it, add a trusted publisher on PyPI for this repository, with
# the workflow release.yml and the environment pypi. Then set the repository variable
# PUBLISH_TO_PYPI to true.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions: {}

jobs:
  test:
    permissions:
      contents: read
    uses: ./.github/workflows/test.yml
    with:
      nightly: true

  build:
    needs: test
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        # Both machines build the architecture-independent files; the release uses those of x86-64.
        include:
          - arch: x86_64
            runner: ubuntu-24.04
            files: |
              dist/*
              !dist/SHA256SUMS
          - arch: aarch64
            runner: ubuntu-24.04-arm
            files: |
              dist/*aarch64*
              dist/*arm64*
    name: build (${{ matrix.arch }})
    runs-on: ${{ matrix.runner }}
    container:
      image: debian:12
      options: --privileged --init # for the Debian roots and the fault matrix
    timeout-minutes: 240
    steps:
      # Without git, the checkout has no history.
      - run: apt-get update -qq && apt-get install -qq -y ca-certificates git
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the fault matrix upgrades from the previous release
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # The runners have cgroup v2, so the next job runs this part.
      - run: make release ALLOW=containers
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ matrix.arch }}
          path: ${{ matrix.files }}
          if-no-files-found: error
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs-release-${{ matrix.arch }}
          path: |
            build/release
            build/jepsen-*

  containers:
    needs: test
    permissions:
      contents: read
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      TEST_DOCKER_HOST: unix:///var/run/docker.sock
      TEST_KUBECONFIG: /tmp/kubeconfig
      TEST_IMAGE: kvraft.invalid/tested:1
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: docker build -f packaging/docker/Dockerfile -t "$TEST_IMAGE" .
      - run: kind create cluster --kubeconfig "$TEST_KUBECONFIG" && kind load docker-image "$TEST_IMAGE"
      - run: make containers

  merge:
    needs: [build, containers]
    permissions: {}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - name: Check that the tag matches the package version
        if: github.ref_type == 'tag'
        run: ls "dist/kvraft-${GITHUB_REF_NAME#v}.tar.gz"
      - name: Write the checksums
        run: cd dist && sha256sum kvraft* >SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist/*
      # PyPI would reject the Linux archives as invalid source archives. It gets no compiled wheel
      # either, because pip would prefer that to the plain build, which is the default.
      - uses: actions/upload-artifact@v7
        with:
          name: pypi
          path: |
            dist/*-none-any.whl
            dist/*.tar.gz
            !dist/*-linux-*.tar.gz

  github:
    needs: merge
    if: github.event_name == 'push'
    permissions:
      contents: write
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --generate-notes
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  # This job is last, because PyPI never accepts the same file name twice.
  pypi:
    needs: github
    if: github.event_name == 'push' && vars.PUBLISH_TO_PYPI == 'true'
    environment: pypi
    permissions:
      id-token: write # trusted publishing needs no stored token
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: pypi
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
