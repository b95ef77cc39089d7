"""The Docker and Kubernetes of `make containers`: private ones, unless the user names others."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.packaging import container_host
from tests.system.packaging.container_host import Host
from tests.system.packaging.containers import NAME, Shell, from_manual, with_own_names
from tests.system.packaging.files import PACKAGING, ROOT


def build_image(shell: Shell) -> None:
    shell.do(with_own_names(from_manual("installing.md", "docker build").splitlines()[0]))


@pytest.fixture(scope="session")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the sources that tests may edit, with the modes of a clone under umask 027."""
    path = tmp_path_factory.mktemp("clone")
    ignored = shutil.ignore_patterns(".*", "__pycache__", "build", "dist", "docs", "tests")
    shutil.copytree(ROOT, path, ignore=ignored, dirs_exist_ok=True)
    subprocess.run(["chmod", "-R", "g-w,o=", path], check=True)
    return path


@pytest.fixture(scope="session")
def host(clone: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    """The private host, with the image. Debian with a Python stands in for the base image."""
    if reason := container_host.missing():
        pytest.skip(f"{reason}; CONTRIBUTING.md shows how to name your own Docker and cluster")
    (base,) = re.findall(r"ARG BASE_IMAGE=(.*)", (PACKAGING / "docker/Dockerfile").read_text())
    with container_host.booted(tmp_path_factory.mktemp("host"), clone) as made:
        path = container_host.BASE_IMAGE_PATH
        made.shell.do(f"docker import --change='ENV PATH={path}' /srv/base.tar {base}")
        with made.online():
            build_image(made.shell)
        yield made


@pytest.fixture(scope="session")
def engine(clone: Path, request: pytest.FixtureRequest) -> Iterator[Shell]:
    """A shell whose Docker has the image NAME."""
    if not (address := os.environ.get("TEST_DOCKER_HOST")):
        yield request.getfixturevalue("host").shell
        return
    shell = Shell(["env", "-uDOCKER_CONTEXT", "-uBUILDX_BUILDER", f"DOCKER_HOST={address}"], clone)
    build_image(shell)
    yield shell
    shell.do(f"docker image rm {NAME}")


@pytest.fixture(scope="session")
def kubernetes(clone: Path, request: pytest.FixtureRequest) -> tuple[Shell, str]:
    """A shell for kubectl, and the name and tag of an image that its cluster can run."""
    if config := os.environ.get("TEST_KUBECONFIG"):
        image = os.environ.get("TEST_IMAGE", "")
        assert re.fullmatch(r"[^@]+:[\w.-]+", image), "set TEST_IMAGE to the image's NAME:TAG"
        # Without the file, kubectl would fall back to a default server.
        return Shell(["env", f"KUBECONFIG={Path(config).resolve(strict=True)}"], clone), image
    private, image = request.getfixturevalue("host"), "kvraft.invalid/tested:1"
    private.start_kubernetes()
    private.shell.do(f"docker tag {NAME} {image}")
    private.load(image)
    return private.shell, image
