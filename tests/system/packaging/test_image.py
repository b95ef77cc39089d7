"""The container image and the Compose files under Docker, with the commands of the manual."""

import json
import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.server.transport.authority import Authority
from tests.system.packaging.containers import NAME, WRITER, Shell, from_manual, with_own_names
from tests.system.packaging.files import PACKAGING

# The first test also installs Docker, and builds the image.
pytestmark = [pytest.mark.image, pytest.mark.timeout(1800)]

PAGE: Final = "installing.md"
DATA_DIR: Final = "/var/lib/kvraft"
EXEC: Final = f"docker exec {NAME}"
HEALTH_CHECK: Final = "python3 /opt/kvraft/healthcheck.py"
V3: Final = "-e ETCD_ENABLE_V3=true"
# The settings of Milvus's Compose file.
MILVUS: Final = """-e ETCD_AUTO_COMPACTION_MODE=revision -e ETCD_AUTO_COMPACTION_RETENTION=1000 \
    -e ETCD_QUOTA_BACKEND_BYTES=4294967296 -e ETCD_SNAPSHOT_COUNT=50000"""
URLS: Final = "-advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379"
COMPOSE: Final = f"docker compose -p {NAME} -f packaging/docker/compose.yml"
MEMBERS: Final = ("infra0", "infra1", "infra2")
WRITER_LOG: Final = f"docker logs {NAME}-writer"


@pytest.fixture
def docker(engine: Shell) -> Iterator[Shell]:
    yield engine
    own = f"--quiet --filter name={NAME}"
    for container in engine.do(f"docker ps --all {own}").split():
        print(engine.do(f"docker logs --tail 40 {container} 2>&1"))
        engine.do(f"docker rm --force --volumes {container}")
    for kind in ("volume", "network"):
        engine.do(f"docker {kind} ls {own} | xargs -r docker {kind} rm")
    engine.do(f"docker images --format '{{{{.Repository}}}}' '{NAME}-*' | xargs -r docker rmi")


def start(docker: Shell, command: str = "", options: str = "", volume: str = DATA_DIR) -> None:
    """Start the container NAME on the volume NAME, as restricted as in compose.yml."""
    restricted = "--read-only --cap-drop ALL --security-opt no-new-privileges"
    docker.do(
        f"docker run -d --name {NAME} {restricted} -v {NAME}:{volume} {options} {NAME} {command}"
    )


def stop(docker: Shell) -> None:
    assert docker.do(f"docker stop {NAME} >/dev/null; docker wait {NAME}") == "0"


def log_of(docker: Shell) -> str:
    return docker.do(f"docker logs {NAME} 2>&1")


def put_file(docker: Shell, name: str, text: str, owner: int = 2379) -> None:
    """Write a file to the volume NAME. Like a bind mount, it then keeps its owner in Docker."""
    script = f"cat >/mnt/{name}; chown -R {owner}:{owner} /mnt"
    docker.do(f"docker run --rm -i -u root -v {NAME}:/mnt {NAME} sh -ec '{script}'", text)


def start_writer(docker: Shell, network: str, arguments: str) -> None:
    options = f"--name {NAME}-writer --network {network} --stop-signal KILL --no-healthcheck"
    program = f"--entrypoint python3 {NAME} -c {shlex.quote(WRITER)}"
    docker.do(f"docker run -d {options} {program} {arguments}")
    docker.acknowledged(WRITER_LOG)


def beside(container: str) -> str:
    return f"docker run --rm --network container:{container} {NAME}"


def at_published_port(container: str) -> str:
    url = f"http://$(docker port {container} 2379)"
    return f"docker run --rm --network host {NAME} kvraftctl --no-sync --endpoints {url}"


def test_image_has_the_compiled_build_and_no_build_leftovers(docker: Shell) -> None:
    start(docker)
    assert "(compiled build)" in docker.do(f"{EXEC} kvraft --version")
    assert docker.do(f"{EXEC} id") == "uid=2379(kvraft) gid=2379(kvraft) groups=2379(kvraft)"
    leftovers = f"find {DATA_DIR} /var/lib/apt/lists -mindepth 1; find /usr/bin -name gcc"
    assert not docker.do(f"docker run --rm {NAME} sh -ec '{leftovers}'")
    (config,) = (one["Config"] for one in json.loads(docker.do(f"docker image inspect {NAME}")))
    assert list(config["Volumes"]) == [DATA_DIR]
    assert config["Healthcheck"]["Test"] == ["CMD", *HEALTH_CHECK.split()]


def test_data_survives_a_new_container_and_a_restore(docker: Shell) -> None:
    run = with_own_names(from_manual(PAGE, "docker build").splitlines()[1])
    docker.do(run.replace("docker run", f"docker run -d --name {NAME}"))
    docker.wait_for(f"{at_published_port(NAME)} set /greeting hello")
    docker.do(f"docker stop {NAME}")
    docker.wait_for(f"! docker container inspect {NAME}")
    start(docker)
    docker.wait_for(f"{EXEC} {HEALTH_CHECK}")
    docker.do(from_manual(PAGE, "docker exec").replace("NAME", NAME))
    stop(docker)
    docker.do(f"docker rm {NAME}; docker volume rm {NAME}")
    on_volume = f"docker run --rm -i -v {NAME}:{DATA_DIR} {NAME}"
    docker.do(f"{on_volume} sh -c 'cat >backup' <FILE")
    docker.do(f"{on_volume} restore --data-dir {DATA_DIR} backup")
    start(docker)
    docker.wait_for(f"{EXEC} {HEALTH_CHECK}")
    assert docker.do(f"{EXEC} kvraftctl get /greeting") == "hello"


def test_a_memory_limit_becomes_a_quota_that_prevents_an_oom_kill(docker: Shell) -> None:
    start(docker, options="--memory 256m --memory-swap 256m")
    start_writer(docker, f"container:{NAME}", "500000 http://127.0.0.1:2379")
    assert "the memory limit of 268 MB allows a quota of 84 MB" in log_of(docker)
    docker.wait_for(f"""{WRITER_LOG} 2>&1 | grep '"errorCode":111'""")
    keys = set(docker.do(f"docker stop {NAME}-writer >/dev/null; {WRITER_LOG}").split())
    assert docker.do(f"docker kill {NAME} >/dev/null; docker wait {NAME}") == "137"
    docker.do(f"docker start {NAME}")
    docker.assert_stored(keys, beside(NAME))
    stop(docker)


def test_health_check_fails_without_a_quorum(docker: Shell) -> None:
    cluster = "--initial-cluster=default=http://127.0.0.1:2380,absent=http://127.0.0.1:2381"
    start(docker, f"{cluster} --initial-advertise-peer-urls=http://127.0.0.1:2380")
    docker.wait_for(f"{{ ! {EXEC} {HEALTH_CHECK}; }} | grep 503")
    stop(docker)


def test_health_check_follows_flags_and_mutual_tls(docker: Shell, tmp_path: Path) -> None:
    Authority(tmp_path).issue("member", "member.example.com")
    for file in tmp_path.glob("*.pem"):
        put_file(docker, file.name, file.read_text())
    flags = """--listen-client-urls https://0.0.0.0:4001 -cert-file=member.cert.pem \
        --client-cert-auth --key-file member.key.pem --trusted-ca-file=ca.pem \
        --advertise-client-urls=https://member.example.com:4001"""
    start(docker, flags)
    docker.wait_for(f"{EXEC} {HEALTH_CHECK}")
    assert "mismatch" in docker.run(f"{EXEC} env HEALTHCHECK_CA=ca.pem {HEALTH_CHECK}").stdout


def test_health_check_follows_the_flags_of_a_shell_command(docker: Shell) -> None:
    script = "etcd --listen-client-urls $URL --advertise-client-urls $URL; exit"
    start(docker, f"sh -c '{script}'", "-e URL=http://127.0.0.1:4001")
    docker.wait_for(f"{EXEC} {HEALTH_CHECK}")


def test_a_configuration_file_keeps_the_data_on_the_volume(docker: Shell) -> None:
    put_file(docker, "etcd.yml", "name: one\n")
    start(docker, "--config-file=etcd.yml")
    docker.wait_for(f"{EXEC} {HEALTH_CHECK}")
    docker.do(f"{EXEC} test -d {DATA_DIR}/one.etcd/member")


@pytest.mark.parametrize(
    ("option", "program", "data_dir"),
    [("", "/usr/local/bin/etcd", "/etcd"), ("--entrypoint etcd", "", "/var/lib/etcd")],
)
def test_a_command_written_for_etcd_runs_on_a_named_volume(
    docker: Shell, option: str, program: str, data_dir: str
) -> None:
    start(docker, f"{program} {URLS} --data-dir {data_dir}", f"{option} {MILVUS} {V3}", data_dir)
    docker.wait_for(f"{EXEC} {HEALTH_CHECK}")
    assert docker.do(f"{EXEC} /usr/local/bin/etcdctl put color blue") == "OK"
    assert "is healthy" in docker.do(f"{EXEC} env ETCDCTL_API=2 etcdctl cluster-health")
    assert "(compiled build)" in docker.do(f"{EXEC} etcd --version")
    stop(docker)
    assert "kvraft: " not in log_of(docker)


@pytest.mark.parametrize(
    ("flags", "options"),
    [
        ("--data-dir /etcd", ""),
        ("-data-dir=/etcd/new", ""),
        ("", "-e ETCD_DATA_DIR=/etcd"),
        ("--config-file /etcd/etcd.yml", ""),
    ],
)
def test_a_volume_of_root_is_rejected_with_the_fix(docker: Shell, flags: str, options: str) -> None:
    put_file(docker, "etcd.yml", "data-dir: '/etcd' # a comment\n", owner=0)
    start(docker, f"etcd {flags}", options, "/etcd")
    assert docker.do(f"docker wait {NAME}") == "1"
    log = log_of(docker)
    assert "user 2379:2379 cannot write to /etcd;" in log
    assert '"chown -R 2379:2379"' in log
    assert '"user: root"' in log


@pytest.mark.parametrize("owner", [0, 1000])
def test_the_owner_of_a_volume_can_run_the_member(docker: Shell, owner: int) -> None:
    put_file(docker, "README", "", owner)
    start(docker, "etcd --data-dir=/etcd", f"--user {owner}:{owner} {V3}", "/etcd")
    docker.wait_for(f"{EXEC} etcdctl endpoint health && {EXEC} {HEALTH_CHECK}")
    stop(docker)


def test_an_unused_volume_at_etcds_default_path_is_reported(docker: Shell) -> None:
    start(docker, "etcd", volume="/var/lib/etcd")
    docker.wait_for(f"docker logs {NAME} 2>&1 | grep 'set ETCD_DATA_DIR=/var/lib/etcd'")


def test_the_manuals_replacement_for_etcds_service_keeps_its_data(docker: Shell) -> None:
    (docker.clone / "etcd.yml").write_text(with_own_names(from_manual(PAGE, "services:")))
    compose = f"docker compose -p {NAME} -f etcd.yml"
    docker.do(f"{compose} up --wait; {compose} exec etcd etcdctl put color blue")
    # `down` would leave the image's anonymous volume behind.
    docker.do(f"{compose} rm --stop --force --volumes")
    docker.do(f"{compose} up --wait")
    assert docker.do(f"{compose} exec etcd etcdctl get color") == "color\nblue"


def start_compose_and_writer(docker: Shell) -> None:
    """The image gets a name that does not exist yet, so Compose has to build it."""
    text = with_own_names((PACKAGING / "docker/compose.yml").read_text(), f"{NAME}-compose")
    (docker.clone / "packaging/docker/compose.yml").write_text(text)
    docker.do(f"COMPOSE_PROJECT_NAME={NAME} {from_manual(PAGE, 'docker compose')} --wait")
    start_writer(docker, f"{NAME}_default", " ".join(["1", *(f"http://{x}:2379" for x in MEMBERS)]))


def assert_no_write_is_lost(docker: Shell) -> None:
    keys = docker.acknowledged(WRITER_LOG)
    for member in MEMBERS:
        docker.assert_stored(keys, beside(f"{NAME}-{member}-1"))


def test_compose_replaces_a_lost_volume_and_adds_an_observer(docker: Shell) -> None:
    start_compose_and_writer(docker)
    docker.do(f"docker rm --force {NAME}-infra0-1; docker volume rm {NAME}_infra0")
    docker.do(f"{COMPOSE} --profile observer up --wait")
    assert_no_write_is_lost(docker)
    for service in (*MEMBERS, "observer"):
        assert docker.do(f"{at_published_port(f'{NAME}-{service}-1')} set /greeting hi") == "hi"


@pytest.mark.skipif(
    bool(os.environ.get("TEST_DOCKER_HOST")), reason="only a private Docker is restarted"
)
def test_compose_members_return_after_a_restart_of_the_daemon(
    docker: Shell, request: pytest.FixtureRequest
) -> None:
    start_compose_and_writer(docker)
    request.getfixturevalue("host").restart_docker()
    docker.do(f"docker start {NAME}-writer")
    assert_no_write_is_lost(docker)
