"""The files for operators name only settings, paths and metrics that exist.

The programs that read these files are not needed; where systemd is installed, it checks the units.
"""

import importlib.util
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Final

import pytest
import yaml

from kvraft import main as kvraft_main
from kvraft.lib.net.tls import default_context
from kvraft.server.bootstrap.settings import ServerSettings, parse
from kvraft.server.discovery import settings as discovery_settings
from kvraft.server.v3.routes import ROUTES
from tests.server.transport.authority import Authority
from tests.support.scripted import Stub, http_response
from tests.system.packaging.files import (
    METRIC,
    PACKAGING,
    ROOT,
    SUFFIXES,
    alerts,
    dashboard,
    panel_query,
    shown_metrics,
    variables,
)

UNITS: Final = sorted(PACKAGING.glob("systemd/*.service"))
# The others change the host, or run what the store's keys say, as root.
RESTRICTED: Final = [PACKAGING / "systemd" / f"{x}.service" for x in ("kvraft", "kvraft-discovery")]
DOCKERFILE: Final = PACKAGING / "docker" / "Dockerfile"
VARIABLE: Final = re.compile(r"\b(ETCD_[A-Z_]+)\b")


def directives(unit: Path) -> list[tuple[str, str]]:
    """The settings of a unit, in order; a name may come several times."""
    lines = unit.read_text().splitlines()
    pairs = [line.partition("=") for line in lines if line and line[0] not in "#["]
    return [(name, value) for name, _, value in pairs]


def accepted(environ: Mapping[str, str]) -> ServerSettings:
    """Parse these variables into settings; fails if any is rejected."""
    config = parse([], environ)
    assert isinstance(config, ServerSettings), config
    unknown = [line.text for line in config.lines if "unrecognized" in line.text]
    assert not unknown
    return config


# --- systemd ---------------------------------------------------------------------------


@pytest.mark.parametrize("unit", RESTRICTED, ids=lambda unit: unit.name)
def test_systemd_units_are_sandboxed(unit: Path) -> None:
    settings = directives(unit)
    for expected in (
        ("NoNewPrivileges", "yes"),
        ("ProtectSystem", "strict"),
        ("ProtectHome", "yes"),
        ("CapabilityBoundingSet", ""),
        ("UMask", "0077"),
        ("StateDirectoryMode", "0700"),
        ("User", "kvraft"),
    ):
        assert expected in settings
    assert any(name == "LimitNOFILE" for name, _ in settings)


def test_member_unit_enables_notify_and_watchdog() -> None:
    settings = dict(directives(PACKAGING / "systemd" / "kvraft.service"))
    assert settings["Type"] == "notify"
    assert int(settings["WatchdogSec"]) > 0
    assert "AF_UNIX" in settings["RestrictAddressFamilies"].split()
    assert settings["Environment"] == f"ETCD_DATA_DIR=/var/lib/{settings['StateDirectory']}"


def test_flanneld_may_open_the_tun_device() -> None:
    settings = directives(PACKAGING / "systemd" / "kvraft-flanneld.service")
    assert ("DeviceAllow", "/dev/net/tun rw") in settings


def test_the_programs_of_the_units_exist() -> None:
    scripts = re.findall(r"^    (\S+) = kvraft\S*:main$", (ROOT / "setup.cfg").read_text(), re.M)
    programs = [Path(dict(directives(unit))["ExecStart"].split()[0]).name for unit in UNITS]
    assert set(programs) <= set(scripts)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd here")
@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.name)
def test_systemd_accepts_the_units(unit: Path, tmp_path: Path) -> None:
    # systemd-analyze requires the programs to exist.
    text = re.sub(r"^ExecStart=\S+", "ExecStart=/bin/true", unit.read_text(), flags=re.MULTILINE)
    file = tmp_path / unit.name
    file.write_text(text)
    verified = subprocess.run(
        ["systemd-analyze", "verify", str(file)], capture_output=True, text=True, check=False
    )
    assert (verified.returncode, verified.stdout + verified.stderr) == (0, "")
    if unit not in RESTRICTED:
        return
    rated = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--threshold=20", str(file)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert rated.returncode == 0, rated.stdout


def env_file(
    *, v3: bool = False, tls: bool = False, proxy: bool = False, join: bool = False
) -> dict[str, str]:
    """The variables of kvraft.env, with the selected optional sections uncommented."""
    text = (PACKAGING / "systemd" / "kvraft.env").read_text()
    before, _, rest = text.partition("# --- with TLS")
    tls_part, _, rest = rest.partition("# --- a proxy")
    proxy_part, _, join_part = rest.partition("# --- a member that joins")
    if v3:
        before = before.replace("#ETCD", "ETCD")
    if tls:
        before = before.replace("http://", "https://") + tls_part.replace("#ETCD", "ETCD")
    if proxy:
        before += proxy_part.replace("#ETCD", "ETCD")
    if join:
        before = before.replace("ETCD_INITIAL_CLUSTER=", "#") + join_part.replace("#ETCD", "ETCD")
    pairs = (line.partition("=") for line in before.splitlines() if line.startswith("ETCD_"))
    return {name: value for name, _, value in pairs}


def test_env_file_is_valid_with_each_optional_section() -> None:
    config = accepted(env_file())
    assert config.name in config.initial_cluster
    assert config.initial_cluster[config.name] == config.initial_advertise_peer_urls
    assert len(accepted(env_file(join=True)).join) == 3
    assert not config.enable_v3
    config = accepted(env_file(v3=True))
    assert config.enable_v3
    assert config.quota_bytes
    config = accepted(env_file(tls=True))
    assert config.client_tls.client_cert_auth
    assert config.peer_tls.client_cert_auth
    assert config.client_tls.trusted_ca_file != config.peer_tls.trusted_ca_file
    assert accepted(env_file(proxy=True)).proxy == "on"
    assert accepted(env_file(proxy=True) | {"ETCD_PROXY": "observe"}).proxy == "observe"


def test_env_file_of_the_debian_package_is_valid() -> None:
    """As shipped, and with the settings for several machines added."""
    alone = (PACKAGING / "deb" / "kvraft" / "kvraft.env").read_text()
    pairs = (line.partition("=") for line in alone.splitlines() if line.startswith("ETCD_"))
    given = {name: value for name, _, value in pairs}
    for environ in (given, given | env_file()):
        config = accepted(environ)
        assert config.initial_cluster[config.name] == config.initial_advertise_peer_urls
        assert config.has_default_peer_port == (environ is given)


def test_discovery_unit_names_variables_that_exist() -> None:
    unit = (PACKAGING / "systemd" / "kvraft-discovery.service").read_text()
    source = Path(discovery_settings.__file__).read_text()
    names = set(re.findall(r"\bDISC_([A-Z_]+)", unit))
    assert {"EMBEDDED", "HOST", "ADDR"} <= names
    for name in names:
        assert f'"{name.lower().replace("_", "-")}"' in source


# --- image -----------------------------------------------------------------------------


def instructions() -> list[tuple[str, str]]:
    text = re.sub(r"^#.*\n", "", DOCKERFILE.read_text(), flags=re.MULTILINE)
    lines = re.sub(r"\\\n\s*", "", text).splitlines()
    return [(line.partition(" ")[0], line.partition(" ")[2].strip()) for line in lines if line]


def test_dockerfile_runs_as_non_root_and_copies_existing_files() -> None:
    known = "ARG FROM WORKDIR RUN COPY ENV USER VOLUME EXPOSE STOPSIGNAL HEALTHCHECK ENTRYPOINT"
    steps = instructions()
    assert {name for name, _ in steps} <= set(known.split())
    users = [number for number, (name, _) in enumerate(steps) if name == "USER"]
    entry = next(number for number, (name, _) in enumerate(steps) if name == "ENTRYPOINT")
    assert users
    assert users[-1] < entry
    assert re.fullmatch(r"[1-9]\d*:\d+", steps[users[-1]][1]), "runAsNonRoot needs a number"
    allowed = set(re.findall(r"^!(\S+)", DOCKERFILE.with_suffix(".dockerignore").read_text(), re.M))
    for name, value in steps:
        if name == "COPY" and not value.startswith("--from"):
            for source in value.split()[:-1]:
                path = source.removeprefix("./")
                assert (ROOT / path).exists()
                assert path in allowed, f"{path} is not part of the build context"


def test_the_image_starts_with_its_own_settings() -> None:
    text = " ".join(value for name, value in instructions() if name == "ENV")
    environ = dict(word.split("=", 1) for word in text.split() if word.startswith("ETCD_"))
    assert environ["ETCD_DATA_DIR"] == "/var/lib/kvraft"
    accepted(environ)


def run_entry_point(directory: Path, *words: str) -> tuple[str, str]:
    """Return the command that the entry point executes, and the entry point's messages."""
    for name in ("kvraft", "kvraftctl", "etcdctl"):
        (directory / name).write_text(f'#!/bin/sh\necho {name} "$@"\n')
        (directory / name).chmod(0o755)
    (directory / "etcd").symlink_to(DOCKERFILE.with_name("entrypoint.sh"))
    environ = {"PATH": f"{directory}:{os.defpath}"}
    done = subprocess.run(
        ["./etcd", *words], cwd=directory, env=environ, capture_output=True, text=True, check=True
    )
    return done.stdout.strip(), done.stderr


@pytest.mark.ci
@pytest.mark.unix
@pytest.mark.parametrize(
    ("given", "executed"),
    [
        ("", "kvraft"),
        ("--name etcd", "kvraft --name etcd"),
        ("etcd", "kvraft"),
        ("./etcd -data-dir new/data", "kvraft -data-dir new/data"),
        ("etcdctl put a b", "etcdctl put a b"),
        ("kvraftctl ls", "kvraftctl ls"),
        ("sh -c etcd", "kvraft"),
        ("bakcup", "kvraft bakcup"),
        *((x, f"kvraft {x}") for x in (*kvraft_main.TOOLS, "init", "dev", "version", "help")),
    ],
)
def test_entry_point_accepts_flags_subcommands_and_programs(
    given: str, executed: str, tmp_path: Path
) -> None:
    assert run_entry_point(tmp_path, *given.split()) == (executed, "")


@pytest.mark.ci
@pytest.mark.unix
def test_entry_point_names_the_replacement_for_etcdutl(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "defpath", str(tmp_path))  # the host may have etcdutl
    with pytest.raises(subprocess.CalledProcessError) as failure:
        run_entry_point(tmp_path, "etcdutl", "snapshot", "restore")
    assert 'use "kvraft restore"' in failure.value.stderr


def test_compose_names_settings_that_exist() -> None:
    text = (PACKAGING / "docker" / "compose.yml").read_text()
    known = {f"ETCD_{name}" for name in variables()}
    used = set(VARIABLE.findall(text))
    assert used
    assert used <= known
    cluster = re.search(r"ETCD_INITIAL_CLUSTER: (\S+)", text)
    assert cluster is not None
    for entry in cluster[1].split(","):
        name, _, url = entry.partition("=")
        assert f"ETCD_NAME: {name}\n" in text
        assert f"ETCD_INITIAL_ADVERTISE_PEER_URLS: {url}\n" in text


def test_compose_builds_the_image_once_and_restarts_members_after_a_reboot() -> None:
    services = yaml.safe_load((PACKAGING / "docker" / "compose.yml").read_text())["services"]
    assert [name for name, service in services.items() if "build" in service] == ["infra0"]
    assert {service["pull_policy"] for service in services.values()} == {"never"}
    assert {service["restart"] for service in services.values()} == {"unless-stopped"}


@pytest.mark.parametrize("file", [ROOT / "Makefile", DOCKERFILE, PACKAGING / "release.sh"])
def test_build_tools_are_pinned_for_old_and_new_pip(file: Path) -> None:
    """From pip 26.2 on, PIP_CONSTRAINT does not apply to the build environment."""
    assert re.search(r"PIP_CONSTRAINT=(\S+) PIP_BUILD_CONSTRAINT=\1\s", file.read_text())


@pytest.fixture
def healthcheck(tmp_path: Path) -> ModuleType:
    path = PACKAGING / "docker" / "healthcheck.py"
    spec = importlib.util.spec_from_file_location("healthcheck", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.PROC = tmp_path / "proc"
    add_process(module.PROC, 1, "kvraft")
    return module


def add_process(proc: Path, pid: int, *arguments: str, children: str = "") -> None:
    (task := proc / f"{pid}/task/{pid}").mkdir(parents=True, exist_ok=True)
    (task / "children").write_text(children)
    (proc / f"{pid}/cmdline").write_text("\0".join(arguments))


@pytest.mark.parametrize("init", [(), ("docker-init", "--", "/usr/local/bin/etcd")])
def test_the_health_check_reads_the_flags_of_a_shells_child(
    healthcheck: ModuleType, init: tuple[str, ...]
) -> None:
    shell = [*init, "/bin/sh", "-c", "etcd --name $NAME"]
    add_process(healthcheck.PROC, 1, *shell)
    assert healthcheck.command_line() == shell
    add_process(healthcheck.PROC, 1, *shell, children="7 ")
    add_process(healthcheck.PROC, 7, "python3", "kvraft", "--name", "a", children="8 ")
    assert healthcheck.command_line() == ["python3", "kvraft", "--name", "a"]


@pytest.mark.parametrize(
    ("environ", "url"),
    [
        ({}, "http://localhost:2379/health"),
        ({"ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379"}, "http://127.0.0.1:2379/health"),
        ({"ETCD_LISTEN_CLIENT_URLS": "https://[::]:1,http://b:2"}, "https://127.0.0.1:1/health"),
        ({"ETCD_LISTEN_CLIENT_URLS": "http://:1"}, "http://127.0.0.1:1/health"),
        (
            {"ETCD_LISTEN_CLIENT_URLS": "x", "ETCD_LISTEN_METRICS_URLS": "http://a:1"},
            "http://a:1/health",
        ),
        ({"ETCD_LISTEN_CLIENT_URLS": "x", "HEALTHCHECK_URL": "http://a:1/"}, "http://a:1/health"),
    ],
)
def test_health_check_derives_its_url_from_the_environment(
    healthcheck: ModuleType, environ: dict[str, str], url: str
) -> None:
    assert healthcheck.url_of(environ) == url


@pytest.mark.parametrize("flags", ["--key-file a=b", "-key-file=a=b", "--debug --key-file a=b -v"])
def test_the_health_check_reads_flags(healthcheck: ModuleType, flags: str) -> None:
    assert healthcheck.variables_of(f"init -- kvraft {flags}".split())["ETCD_KEY_FILE"] == "a=b"


def test_health_check_trusts_what_other_clients_trust(
    healthcheck: ModuleType, tmp_path: Path
) -> None:
    """The default differs between versions of Python."""
    files = Authority(tmp_path).issue("client")
    names = {"CA": files.trusted_ca_file, "CERT": files.cert_file, "KEY": files.key_file}
    made = healthcheck.context_of({f"HEALTHCHECK_{name}": path for name, path in names.items()})
    assert made.verify_flags == default_context().verify_flags


@pytest.mark.parametrize(
    ("response_bytes", "status"),
    [
        (http_response(200, '{"health": "true"}'), 0),
        (http_response(503, '{"health": "false"}\n'), 1),
        (http_response(200, '{"health": "false"}'), 1),
        (http_response(200, "<html>"), 1),
        (http_response(200, "[]"), 1),
    ],
)
def test_health_check_passes_only_on_a_healthy_response(
    healthcheck: ModuleType, response_bytes: bytes, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Stub(lambda _: response_bytes) as server:
        monkeypatch.setenv("HEALTHCHECK_URL", server.url)
        assert healthcheck.main() == status


def test_the_health_check_ignores_proxies(
    healthcheck: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    healthy = http_response(200, '{"health": "true"}')
    with Stub(lambda _: healthy) as server, Stub(lambda _: http_response(502, "")) as proxy:
        monkeypatch.setattr("urllib.request._opener", None)  # it caches the proxies
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setenv("HEALTHCHECK_URL", server.url)
        assert healthcheck.main() == 0


def test_the_health_check_fails_without_a_server(
    healthcheck: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HEALTHCHECK_URL", "http://127.0.0.1:1")
    assert healthcheck.main() == 1


# --- monitoring ------------------------------------------------------------------------


def expressions() -> Iterator[tuple[str, str]]:
    """The expressions of the dashboard and the alerts, with their names."""
    for panel in dashboard()["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"]
    for variable in dashboard()["templating"]["list"]:
        if variable["type"] == "query":
            yield variable["name"], variable["query"]
    yield from alerts().items()


def test_every_queried_metric_exists() -> None:
    known = shown_metrics() | {"kvraft_backup_success_timestamp_seconds"}  # of the backup script
    assert "kvraft_has_leader" in known
    assert "etcd_proxy_handled" in known
    wrong = [
        f"{owner}: {name}"
        for owner, expression in expressions()
        for name in METRIC.findall(expression)
        if SUFFIXES.sub("", name) not in known
    ]
    assert not wrong


def test_expressions_have_balanced_brackets_and_name_a_metric() -> None:
    seen = list(expressions())
    assert len(seen) > 40
    for owner, expression in seen:
        for left, right in ("()", "{}", "[]"):
            assert expression.count(left) == expression.count(right), owner
        assert METRIC.search(expression) or expression.startswith("up{"), owner


def test_the_dashboard_is_laid_out_without_overlaps() -> None:
    panels = dashboard()["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    taken: set[tuple[int, int]] = set()
    for panel in panels:
        position = panel["gridPos"]
        assert position["x"] + position["w"] <= 24
        cells = {
            (position["x"] + column, position["y"] + line)
            for column in range(position["w"])
            for line in range(position["h"])
        }
        assert not cells & taken, panel["title"]
        taken |= cells


def test_the_dashboard_shows_only_jobs_of_kvraft() -> None:
    for name, expression in expressions():
        if name == "job":  # every exporter has the process_ metrics
            assert expression == "label_values(kvraft_connections, job)"
        elif name not in alerts():
            assert expression.count('{job=~"$job"') == len(METRIC.findall(expression)), name


def test_the_top_row_shows_current_values_and_is_red_without_members() -> None:
    stats = {panel["title"]: panel for panel in dashboard()["panels"] if panel["type"] == "stat"}
    # With a range query, Grafana would keep showing the last value of a dead member.
    assert all(panel["targets"][0]["instant"] for panel in stats.values())
    for title in ("Members scraped", "Leaders"):
        steps = stats[title]["fieldConfig"]["defaults"]["thresholds"]["steps"]
        assert steps[:2] == [{"color": "red", "value": None}, {"color": "green", "value": 1}]


def test_the_dashboard_counts_at_observers_the_methods_that_they_never_forward() -> None:
    methods = "|".join(route.name.partition("/")[2] for route in ROUTES if route.member is None)
    assert f'grpc_method=~"{methods}"' in panel_query("v3 calls")


def test_every_alert_has_a_severity_and_a_summary() -> None:
    text = (PACKAGING / "prometheus" / "alerts.yml").read_text()
    rules = text.split("- alert: ")[1:]
    for rule in rules:
        assert re.search(r"labels: \{severity: (page|ticket)\}", rule), rule
        assert "summary: " in rule, rule
