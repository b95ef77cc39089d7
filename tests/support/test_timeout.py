"""pytest's timeout ends a test, even if the event loop swallows its exception."""

import asyncio
import signal

import pytest

from kvraft.testing import virtual


@pytest.mark.unix
@pytest.mark.timeout(120, method="signal")
def test_timeout_in_a_callback_stops_the_loop(capsys):
    async def main():
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda *_: None)
        loop.call_soon(signal.raise_signal, signal.SIGALRM)
        await asyncio.sleep(1)

    with pytest.raises(RuntimeError, match="Event loop stopped"):
        virtual.run(main())
    assert "Failed: Timeout" in capsys.readouterr().err
