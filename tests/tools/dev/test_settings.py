"""The arguments and ports of `kvraft dev`."""

import io
import os
import socket
from contextlib import closing

import pytest

from jepsen_like.cluster.members import free_ports
from kvraft.errors import KvraftError
from kvraft.tools.dev import main
from kvraft.tools.dev.settings import (
    DevSettings,
    default_ports,
    describe_listener,
    parse,
    port_is_free,
)
from kvraft.tools.dev.terminal import Screen
from tests.support.sockets import needs_ipv6


def test_defaults_and_all_flags_are_parsed() -> None:
    assert parse([]) == DevSettings(None, 2379, None)
    words = ["--nodes", "5", "--client-port=4001", "--data-dir", "here"]
    assert parse(words) == DevSettings(5, 4001, "here")
    assert parse(["--client-port", "0"]).client_port == 0
    assert parse(["--json"]).json
    assert parse(["--observers", "9"]).observers == 9


@pytest.mark.parametrize(
    ("words", "argument"),
    [
        (["--nodes", "0"], "--nodes"),
        (["--nodes", "10"], "--nodes"),
        (["--nodes", "three"], "--nodes"),
        (["--observers", "10"], "--observers"),
        (["--observers", "-1"], "--observers"),
        (["--observers", "two"], "--observers"),
        (["--client-port", "65536"], "--client-port"),
        (["--client-port", "-1"], "--client-port"),
        (["--client-port", "x"], "--client-port"),
        (["--data-dir", ""], "--data-dir"),
        (["--node", "3"], "--node"),
        (["start"], "start"),
    ],
)
def test_invalid_argument_is_named_in_the_error(
    words: list[str], argument: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="^2$"):
        parse(words)
    output = capsys.readouterr()
    assert not output.out
    assert argument in output.err


def test_help_has_examples(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit, match="^0$"):
        parse(["--help"])
    shown = capsys.readouterr().out
    assert "kvraft dev --nodes 1" in shown
    assert "Not for production" in shown
    assert all(len(line) <= 80 for line in shown.splitlines())


def test_default_client_ports_are_derived_from_the_first_port() -> None:
    assert default_ports(2379, 1) == [2379]
    assert default_ports(2379, 4) == [2379, 22379, 32379, 42379]
    assert default_ports(40000, 4) == [40000, 60000, 0, 0]
    assert default_ports(0, 3) == [0, 0, 0]


@pytest.mark.parametrize("host", ["127.0.0.1", "", pytest.param("::1", marks=needs_ipv6)])
@pytest.mark.linux
def test_port_in_use_is_detected_and_its_process_named(host: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    (port,) = free_ports(1)
    with socket.create_server((host, port), family=family):
        assert not port_is_free(port)
        assert describe_listener(port).endswith(f" (process {os.getpid()})")
    assert port_is_free(port)
    assert describe_listener(port) == "another process"


@pytest.mark.asyncio
@pytest.mark.parametrize("taken", [0, 1, 2, 3])
@pytest.mark.linux
async def test_any_port_in_use_prevents_startup(
    monkeypatch: pytest.MonkeyPatch, taken: int
) -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as other:
        port = other.getsockname()[1]
        ports = [0, 0, 0, 0]  # the last one is for the observer
        ports[taken] = port
        monkeypatch.setattr(main, "default_ports", lambda first, count: ports)
        with pytest.raises(KvraftError, match=rf"port {port} .*process {os.getpid()}.*-port 0"):
            await main.start_cluster(parse(["--observers", "1"]))


@pytest.mark.asyncio
@pytest.mark.parametrize("flags", [[], ["--enable-v3"]])
async def test_enable_v3_sets_the_version_and_adds_a_banner_line(flags: list[str]) -> None:
    settings, out = parse(["--client-port=0", *flags]), io.StringIO()
    cluster = await main.start_cluster(settings)
    try:
        main.print_banner(cluster, settings, Screen(out, {}))
        assert (f"etcdctl --endpoints {cluster.urls[0]} put " in out.getvalue()) == bool(flags)
        async with cluster.client() as client:
            assert (await client.version())["etcdserver"].startswith("3.") == bool(flags)
    finally:
        await cluster.close()


@pytest.mark.ci
@pytest.mark.asyncio
@pytest.mark.parametrize(("flags", "survivor"), [([], "m2"), (["--follower-first"], "m1")])
async def test_advertised_web_ui_survives_killing_the_leader(flags, survivor) -> None:
    settings, out = parse(["--client-port=0", "--enable-v3", *flags]), io.StringIO()
    cluster = await main.start_cluster(settings)
    try:
        main.print_banner(cluster, settings, Screen(out, {}))
        assert f"  {cluster.url(survivor)}  web UI" in out.getvalue()
        await cluster.kill_leader()
        assert cluster.status(survivor).running
    finally:
        await cluster.close()


@pytest.mark.asyncio
async def test_sole_member_leads_and_etcdctl_needs_no_flag_at_the_default_port() -> None:
    settings = parse(["--client-port=0", "--nodes=1", "--enable-v3", "--follower-first"])
    cluster, out = await main.start_cluster(settings), io.StringIO()
    try:
        main.print_banner(cluster, settings._replace(client_port=2379), Screen(out, {}))
        assert f"  {cluster.urls[0]}  web UI" in out.getvalue()
        assert " etcdctl put greeting hello\n" in out.getvalue()
    finally:
        await cluster.close()
