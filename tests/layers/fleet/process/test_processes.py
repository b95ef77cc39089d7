"""Processes of units, as the kernel starts them or does not."""

import errno
import os
import signal
from unittest.mock import Mock

import pytest

from kvraft.layers.fleet.process import processes


def test_signals_get_through_although_no_process_can_be_started(monkeypatch):
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    monkeypatch.setattr(os, "fork", Mock(side_effect=OSError(errno.EAGAIN, "too many")))
    with pytest.raises(OSError, match="too many"):
        processes.fork(Mock())
    assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == before
