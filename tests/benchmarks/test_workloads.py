"""The headline benchmark varies its requests, counts no failure, and summarizes the right rows."""

import asyncio
import io

import pytest

from benchmarks import workload_rows as rows
from benchmarks.__main__ import main
from benchmarks.workload_client import Client, HttpConnection, drive
from benchmarks.workloads import as_text
from kvraft.core.mvcc.messages import DeleteRangeResponse, LeaseResponse
from kvraft.lib.protobuf import encode


def test_every_row_has_its_own_name_and_varies_its_requests() -> None:
    assert len({row.name for row in rows.ROWS}) == len(rows.ROWS)
    assert [row.name for row in rows.ROWS if len(set(row.requests())) < 2] == []


@pytest.mark.parametrize(
    ("sent", "response"),
    [
        (rows.get(rows.SMALL, 0), b"only a header"),
        (rows.gateway_list(rows.FEW, 0), b'{"header":{}}'),
        (rows.delete(rows.SMALL, 0), encode(DeleteRangeResponse(deleted=99))),
        (rows.renew(rows.LEASED, 0), 99 * encode(LeaseResponse(ttl=rows.TTL_S))),
    ],
    ids=["missing key", "empty list", "partial deletion", "expired lease"],
)
def test_response_without_the_effect_ends_the_run(sent, response) -> None:
    with pytest.raises(RuntimeError, match="unexpected response"):
        asyncio.run(drive([lambda _: asyncio.sleep(0, response)], [sent]))


def test_error_status_ends_the_run() -> None:
    async def call(request: rows.Request) -> bytes:
        connection = HttpConnection(Client(0))
        connection.connection_made(io.BytesIO())
        response = connection.call(request)
        connection.data_received(b"HTTP/1.1 503 Unavailable\r\nContent-Length: 2\r\n\r\n{}")
        return await response

    with pytest.raises(ConnectionError, match="status 503"):
        asyncio.run(drive([call], [rows.gateway_put(rows.FEW, 0)]))


def test_summary_has_the_mean_of_all_rows_and_the_worst_row() -> None:
    def figures(per_s: float, load: float = 0.3) -> dict[str, dict[str, float]]:
        rates = {"kvraft": per_s, "etcd": 100, "plain": per_s / 2}
        return {name: {"per_s": r, "cpu_us": 1, "client_load": load} for name, r in rates.items()}

    last = rows.ROWS[-1].name
    results = {"Put": figures(100), "Range": figures(400, load=0.99), last: figures(50)}
    assert as_text(results, ["kvraft", "etcd", "plain"]).splitlines()[-3:] == [
        f"* kvraft: geometric mean of 3 rows 1.26; worst row 0.50 ({last}).",
        f"* plain: geometric mean of 3 rows 0.63; worst row 0.25 ({last}).",
        "* The client may have limited this row, so compare its CPU times: Range.",
    ]
    results = {row.name: figures(300) for row in rows.ROWS[:20]} | {last: figures(50)}
    assert "of 21 rows 2.75, of the first 20 3.00;" in as_text(results, ["kvraft", "etcd"])


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--rows nothing", "100 lease renewals"),
        ("--rows (", "regular expression"),
        ("--rounds 0", "at least 1"),
        ("--plain", "needs --build"),
    ],
)
def test_bad_option_is_a_usage_error(words: str, message: str, capsys) -> None:
    assert main(words.split()) == 2
    assert message in capsys.readouterr().err
