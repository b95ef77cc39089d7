"""Looking up names, and the errors for unknown ones."""

import socket
import threading

import pytest

from kvraft.lib.net import lookup


def test_localhost_resolves():
    assert {address[4][1] for address in lookup.look_up("localhost", 5, 10)} == {5}


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (socket.gaierror(socket.EAI_NONAME, "x"), "no such host"),
        (socket.gaierror(socket.EAI_AGAIN, "x"), "server misbehaving"),
        (UnicodeError("label too long"), "no such host"),
    ],
)
@pytest.mark.parametrize("server", ["", "10.0.0.1"])
def test_lookup_error_names_host_server_and_cause(error, reason, server, monkeypatch):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    monkeypatch.setattr(lookup, "first_name_server", lambda: server)
    with pytest.raises(LookupError) as caught:
        lookup.look_up("h.x", 1, 10)
    where = f" on {server}:53" if server else ""
    assert caught.value.args == (f"lookup h.x{where}: {reason}",)


def test_slow_lookup_times_out(monkeypatch):
    over = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: over.wait(10))
    with pytest.raises(TimeoutError):
        lookup.look_up("h.x", 1, 0.01)
    over.set()


def test_first_name_server_is_read_from_resolv_conf(tmp_path):
    file = tmp_path / "resolv.conf"
    file.write_text("# nameserver 1.1.1.1\nsearch x\nnameserver\t10.0.0.1\nnameserver 10.0.0.2\n")
    assert lookup.first_name_server(str(file)) == "10.0.0.1"
    file.write_text("")
    assert lookup.first_name_server(str(file)) == ""
    assert lookup.first_name_server(str(tmp_path / "none")) == ""
