"""Connections through other hosts: `--tunnel`, and `fd-forward` for other clients' tunnels.

The original's tunnel runs `fleetctl fd-forward` on the host. This one lets ssh forward a socket, so
the host needs no fleetctl.
"""

import os
import selectors
import shutil
import socket
import subprocess
import tempfile
from contextlib import suppress
from typing import Final

from kvraft.layers.fleet.ctl import ssh
lazy from kvraft.lib.cli.flags import Flags

CHUNK_BYTES: Final = 64 << 10
# How long to wait for a response to start after EOF on stdin. fleetd may take seconds to respond.
RESPONSE_TIMEOUT_S: Final = 10.0
# Cancelling a forwarding is a request to a local process, which takes longer only if that hangs.
CANCEL_TIMEOUT_S: Final = 5.0
STDIN: Final = 0
STDOUT: Final = 1


def read_ssh_options(options: Flags) -> ssh.SshOptions:
    """Read the global ssh options; create the known-hosts directory, which ssh does not."""
    strict = options.boolean("strict-host-key-checking")
    known_hosts = os.path.expanduser(options.text("known-hosts-file"))
    # If the user has no home directory, `expanduser` leaves the `~`. Create no directory then.
    if strict and known_hosts and not known_hosts.startswith("~"):
        try:
            os.makedirs(os.path.dirname(known_hosts) or ".", mode=0o700, exist_ok=True)
        except OSError:
            # ssh continues without the directory, and prints its own warning.
            pass
    return ssh.SshOptions(
        options.text("ssh-username"),
        options.seconds("ssh-timeout"),
        strict,
        known_hosts,
        options.text("tunnel"),
    )


class Tunnel:
    """A local address that is forwarded to an endpoint, as seen from the tunnel's host.

    It is the path of a socket that only this user can reach, or with `tcp` a `HOST:PORT`. The
    constructor returns once ssh is connected, however long its prompts take. Raises SshError, or
    OSError without a directory for the socket. The tunnel closes with this process at the latest.
    """

    def __init__(self, settings: ssh.SshOptions, endpoint: str, *, tcp: bool = False) -> None:
        self._directory = "" if tcp else tempfile.mkdtemp(prefix="fleetctl-")
        self.address = _free_port() if tcp else f"{self._directory}/fleet.sock"
        self._settings, self._endpoint = settings, endpoint
        pipe = subprocess.PIPE
        try:
            command = ssh.forward(settings, self.address, endpoint)
            self._ssh = subprocess.Popen(command, stdin=pipe, stdout=pipe)
        except (OSError, ssh.SshError) as error:
            self._remove_directory()
            raise ssh.SshError(str(error)) from None
        assert self._ssh.stdout is not None
        connected = b""
        try:
            connected = self._ssh.stdout.readline()
        finally:
            # Clean up even if the user presses Ctrl-C at an ssh prompt.
            if not connected:
                self.close()
        if not connected:
            raise ssh.SshError(f"cannot connect to {settings.tunnel}")

    def close(self) -> None:
        # Do not wait for ssh to exit by itself, because the network may be down.
        self._ssh.terminate()
        self._ssh.communicate()
        # A socket becomes unreachable with its directory, but a port would stay open.
        if not self._directory:
            cancel = ssh.cancel_forward(self._settings, self.address, self._endpoint)
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(
                    cancel, input=b"", capture_output=True, timeout=CANCEL_TIMEOUT_S, check=False
                )
        self._remove_directory()

    def _remove_directory(self) -> None:
        if self._directory:
            shutil.rmtree(self._directory, ignore_errors=True)


def _free_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as found:
        return f"127.0.0.1:{found.getsockname()[1]}"


def join(connection: socket.socket) -> None:
    """Connect stdin and stdout to a socket until that closes.

    EOF on stdin is forwarded only once the response has started or timed out: a server may mistake
    a half-close for a disconnect.
    """
    # Use poll, because stdin may be a regular file, which epoll rejects.
    with selectors.PollSelector() as selector:
        selector.register(STDIN, selectors.EVENT_READ)
        selector.register(connection, selectors.EVENT_READ)
        awaiting_response = ended = False
        while True:
            found = selector.select(RESPONSE_TIMEOUT_S if ended else None)
            for key, _ in found:
                if key.fileobj is connection:
                    if not (data := _receive(connection)):
                        return
                    _write(data)
                    awaiting_response = False
                elif _forward(os.read(STDIN, CHUNK_BYTES), connection):
                    awaiting_response = True
                else:
                    selector.unregister(STDIN)
                    ended = True
            if ended and not (awaiting_response and found):
                ended = False
                with suppress(OSError):  # the peer has closed, too
                    connection.shutdown(socket.SHUT_WR)


def _forward(data: bytes, connection: socket.socket) -> bool:
    """Send the data; return False at EOF or if the peer has closed."""
    try:
        connection.sendall(data)
    except OSError:
        # The peer has closed the connection, but its response may still be waiting to be read.
        return False
    return bool(data)


def _receive(connection: socket.socket) -> bytes:
    try:
        return connection.recv(CHUNK_BYTES)
    except ConnectionResetError:  # the peer closed without reading everything
        return b""


def _write(data: bytes) -> None:
    left = memoryview(data)
    while left:
        left = left[os.write(STDOUT, left) :]
