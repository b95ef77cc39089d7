"""Drives Debian's Firefox and WebKit, since Playwright works only with its own builds of them.

Both implement the commands of WebDriver: WebKit over HTTP, and Firefox over its Marionette
protocol, because Debian has no geckodriver.
"""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from jepsen_like.cluster.members import call, free_ports, wait_until

TIMEOUT_S = 120  # generous, for a busy machine
CAPABILITIES = {"timeouts": {"script": 1000 * TIMEOUT_S}}
# These are Marionette's names of the commands, with their HTTP paths below the session.
PATHS = {
    "Navigate": "url",
    "ExecuteScript": "execute/sync",
    "ElementClick": "element/{id}/click",
    "ElementSendKeys": "element/{id}/value",
}
# Firefox must contact only the test's server, whose address needs no DNS.
NO_BACKGROUND_NETWORKING = {
    "network.dns.disabled": True,
    "network.trr.mode": 5,  # no DNS over HTTPS
    "network.proxy.type": 0,  # no proxy
    "network.captive-portal-service.enabled": False,
    "network.connectivity-service.enabled": False,
    "datareporting.policy.dataSubmissionEnabled": False,
    "app.normandy.enabled": False,
    "dom.push.connection.enabled": False,
    # Other tests add and remove network interfaces, which would close connections.
    "network.notify.changed": False,
}


class Browser:
    """One tab. Elements are given as XPath expressions, and awaited."""

    def __init__(self, send: Callable[..., object]) -> None:
        self._send = send

    def visit(self, url: str) -> None:
        self._send("Navigate", url=url)
        # Firefox may respond while its new process still shows a blank page.
        wait_until(url, lambda: self.run("return location.protocol") != "about:", TIMEOUT_S)

    def run(self, script: str, *args: object) -> object:
        return self._send("ExecuteScript", script=script, args=args)

    def wait_for(self, xpath: str) -> str:
        """Return the ID of the first such element."""
        script = "return document.evaluate(arguments[0], document).iterateNext()"
        (element,) = wait_until(xpath, lambda: self.run(script, xpath), TIMEOUT_S).values()
        return element

    def click(self, xpath: str) -> None:
        self._send("ElementClick", id=self.wait_for(xpath))

    def type(self, xpath: str, text: str) -> None:
        self._send("ElementSendKeys", id=self.wait_for(xpath), text=text)


@contextmanager
def firefox(home: Path) -> Iterator[Browser]:
    (port,) = free_ports(1)
    settings = {**NO_BACKGROUND_NETWORKING, "marionette.port": port}
    lines = (f'user_pref("{name}", {json.dumps(value)});\n' for name, value in settings.items())
    (home / "user.js").write_text("".join(lines))
    command = ["firefox-esr", "--headless", "--marionette", "--profile", home]

    def receive():
        length = b""
        while (byte := stream.read(1)).isdigit():
            length += byte
        assert byte == b":", "Firefox has closed the connection"
        return json.loads(stream.read(int(length)))

    def send(name, **parameters):
        message = json.dumps([0, 1, f"WebDriver:{name}", parameters]).encode()
        connection.sendall(b"%d:%b" % (len(message), message))
        _kind, _id, error, result = receive()
        assert not error, error
        return result.get("value")

    with _process(command, home), _connect(port) as connection, connection.makefile("rb") as stream:
        receive()  # the greeting
        send("NewSession", **CAPABILITIES, acceptInsecureCerts=True)  # those of test clusters
        yield Browser(send)


@contextmanager
def webkit(home: Path) -> Iterator[Browser]:
    """Start WebKitGTK's MiniBrowser, which has no background networking, but needs a display."""
    (port,) = free_ports(1)

    def post(path, document):
        response = call(
            f"http://127.0.0.1:{port}", "POST", path, timeout_s=TIMEOUT_S, document=document
        )
        assert response.status == 200, response.body
        return response.body["value"]

    def send(name, **parameters):
        return post(f"/session/{session}/{PATHS[name].format(**parameters)}", parameters)

    # Without a socket file, the killed X server leaves nothing behind.
    x_server = ["Xvfb", "-displayfd", "1", "-nolisten", "unix"]
    with _process(x_server, home, stdout=subprocess.PIPE) as display:
        variables = {
            "DISPLAY": f":{int(display.stdout.readline())}",
            "NO_AT_BRIDGE": "1",
            "WEBKIT_DISABLE_COMPOSITING_MODE": "1",
        }
        with _process(["WebKitWebDriver", f"--port={port}"], home, **variables):
            _connect(port).close()
            session = post("/session", {"capabilities": {"alwaysMatch": CAPABILITIES}})["sessionId"]
            yield Browser(send)


@contextmanager
def _process(command, home: Path, stdout=None, **variables: str) -> Iterator[subprocess.Popen]:
    """Run a command without the user's profile or desktop, and kill it with its children."""
    no_bus = {"DBUS_SESSION_BUS_ADDRESS": "disabled:", "DBUS_SYSTEM_BUS_ADDRESS": "disabled:"}
    env = {"PATH": os.environ["PATH"], "HOME": str(home), **no_bus, **variables}
    with subprocess.Popen(command, env=env, stdout=stdout, start_new_session=True) as process:
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def _connect(port: int) -> socket.socket:
    return wait_until(
        "the browser's driver listens",
        lambda: socket.create_connection(("127.0.0.1", port), TIMEOUT_S),
        TIMEOUT_S,
    )
