name: prepare
description: Installs what the make targets expect of a machine into a debian:12 container.

runs:
  using: composite
  steps:
    # The targets install the other Debian packages with .ci/install.
    - shell: bash
      run: |
        apt-get install -qq -y binutils curl gcc make procps python3-dev python3-venv
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
    # The interpreters of actions/setup-python need the newer C library of the runner.
    - shell: bash
      run: |
        python3 -m venv /opt/uv
        /opt/uv/bin/pip install --quiet uv==0.13.15
        UV_PYTHON_BIN_DIR=/usr/local/bin /opt/uv/bin/uv python install 3.12 3.13 3.14 3.15
