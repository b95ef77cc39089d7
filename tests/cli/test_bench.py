"""`bench`: its measurements and its arithmetic; it removes its keys."""

import asyncio
import json
import re
from contextlib import closing, suppress

import pytest

from kvraft.embedded.sync import SyncNode
from kvraft.lib.cli.tls import TlsFiles
from kvraft_cli.extra_command import open_pool
from kvraft_cli.load_generator import (
    Workload,
    histogram,
    make_server,
    percentile,
    run_load,
    run_watch,
)
from tests.cli.conftest import interrupt, kvraftctl
from tests.support.sockets import closed_url


def test_percentiles_and_histogram_are_computed_from_latencies():
    times = [number / 1000 for number in range(1, 101)]
    assert percentile(times, 50) == 0.051
    assert percentile(times, 99.9) == 0.1
    assert percentile([], 50) == 0
    lines = histogram(times)
    assert sum(int(line.split()[3]) for line in lines) == 100
    assert max(line.count("#") for line in lines) == 40
    assert histogram([]) == []


@pytest.mark.ci
def test_bench_measures_each_kind_and_removes_its_keys(start_member):
    member = start_member()
    # a busy machine may stall, so a shorter run could measure nothing
    ran = member.ctl("bench", "--seconds", "1", "-c", "4", "--keys", "20")
    assert ran.code == 0, ran
    assert "p99.9 ms" in ran.out
    for name in ("PUT", "GET", "quorum GET", "watch"):
        assert re.search(rf"^{name} +[1-9]\d* ", ran.out, re.MULTILINE), name
    assert "  <= " in ran.out
    assert "writing 20 keys below /kvraftctl-bench-" in ran.err
    assert member.keys() == {}


@pytest.mark.ci
def test_bench_prints_one_final_table_on_a_terminal(start_member):
    words = ("bench", "--kinds", "get,put", "--seconds", "0.5", "-c", "2", "--keys", "3")
    ran = start_member().ctl(*words, terminal=True)
    assert ran.code == 0
    *before, head, get, put = ran.out.splitlines()
    assert [line.split(":")[0] for line in before if "per second" in line] == ["GET", "PUT"]
    assert head.split()[:3] == ["number", "per", "s"]
    assert [get.split()[0], put.split()[0]] == ["GET", "PUT"]
    assert max(map(len, ran.out.splitlines())) < 80
    assert "0:00:0" in ran.err  # the remaining time


@pytest.mark.ci
def test_bench_prints_json_keeps_keys_and_rejects_an_existing_prefix(start_member):
    member = start_member()
    words = ("bench", "--seconds", "0.5", "-c", "2", "--keys", "3", "--kinds", "get", "--json")
    ran = member.ctl(*words, "--prefix", "/load", "--keep")
    (result,) = json.loads(ran.out)["results"]
    assert result["kind"] == "get"
    assert result["number"] > 0
    assert result["failed"] == 0
    assert len(member.keys("/load")) == 4
    ran = member.ctl(*words, "--prefix", "/load")
    assert ran.code == 2
    assert "--prefix: /load already exists and would be removed; choose another" in ran.err
    assert len(member.keys("/load")) == 4


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("--kinds", "put,x"), "argument --kinds: 'x' is not one of put, get, quorum, watch"),
        (("--connections", "0"), "'0' must be a number, at least 1"),
        (("--connections", "1000000"), "'1000000' must be a number, at most 10000"),
        (("--keys", "9" * 5000), "must be a number, at least 1"),
        (("--seconds", "inf"), "invalid value 'inf': expected a duration"),
        (("--seconds", "soon"), "argument --seconds: invalid value 'soon': expected a duration"),
    ],
)
def test_error_names_the_invalid_argument(words, text):
    ran = kvraftctl("bench", *words)
    assert ran.code == 2
    assert text in ran.err


@pytest.mark.ci
def test_ctrl_c_removes_the_keys(start_member):
    member = start_member()

    def interrupt_while_writing():
        member.client.wait("/load/0000100")
        interrupt()

    thread = member.at_next_write(interrupt_while_writing)
    ran = member.ctl("bench", "--prefix=/load", "--kinds=put", "--seconds=100")
    thread.join()
    assert ran.code == 130
    assert member.keys() == {}


@pytest.mark.ci
def test_bench_names_an_endpoint_that_it_skips():
    dead, words = closed_url(), ("bench", "--kinds=put", "--seconds=0.1", "--keys=1")
    with SyncNode(client_url="http://127.0.0.1:0") as node:
        ran = kvraftctl("--endpoints", f"{node.client_url},{dead}", *words)
    assert ran.code == 0
    assert re.findall(r"skipping (\S+):", ran.err) == [dead]


@pytest.mark.ci
def test_bench_skips_the_unused_default_port_silently(monkeypatch):
    with SyncNode(client_url="http://127.0.0.1:0") as node:
        defaults = f"{node.client_url},{closed_url()}"
        monkeypatch.setattr("kvraft.client.options.DEFAULT_ENDPOINTS", defaults)
        words = ("bench", "--kinds=put", "--seconds=0.1", "--keys=1")
        ran = kvraftctl("--endpoints", defaults, *words)
    assert (ran.code, "skipping" in ran.err) == (0, False)


@pytest.mark.ci
def test_full_quota_is_not_blamed_on_permissions():
    with SyncNode(client_url="http://127.0.0.1:0", quota_backend_bytes=1 << 20) as node:
        ran = kvraftctl("--endpoints", node.client_url, "bench", "--value-bytes=100000")
    assert ran.code == 2
    assert "quota" in ran.err
    assert "permission" not in ran.err


@pytest.mark.ci
@pytest.mark.asyncio
async def test_workloads_end_beside_a_server_that_hangs(monkeypatch):
    monkeypatch.setattr("kvraft_cli.load_generator.RESPONSE_TIMEOUT_S", 0.05)

    async def serve(reader, writer):
        with closing(writer), suppress(ConnectionError):
            while request := await reader.read(4096):
                if request.startswith(b"GET /version"):
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    listening = await asyncio.start_server(serve, "127.0.0.1")
    async with listening, open_pool(TlsFiles("", "", ""), []) as pool:
        url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        servers, workload = [make_server(url, (None, None), pool)], Workload("/p", 1, b"v", 1, 100)
        for measured in (
            await run_load(servers, "put", workload),
            await run_watch(servers, workload),
        ):
            assert measured.failed
            assert measured.problem == f"{url} does not respond"
