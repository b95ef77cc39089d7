name: prepare
description: Installs what the make targets expect of a machine into a debian:12 container.

runs:
  using: composite
  steps:
    # The targets install the other Debian packages with .ci/install.
    - shell: bash
      run: |
        apt-get install -qq -y binutils curl gcc make procps python3-venv
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
    # The interpreters of actions/setup-python need the newer C library of the runner. uv installs
    # the version in .python-version, outside root's home, so that the user postgres can run it.
    - shell: bash
      env:
        UV_PYTHON_BIN_DIR: /usr/local/bin
        UV_PYTHON_INSTALL_DIR: /opt/python
      run: |
        python3 -m venv /opt/uv
        /opt/uv/bin/pip install --quiet uv==0.14.1
        /opt/uv/bin/uv python install
    # For the linter of the web UI, and the v3 client etcd3.
    - uses: actions/setup-node@v7
      with:
        node-version: 26
