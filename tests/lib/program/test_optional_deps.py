"""The advice for a library that is missing."""

import shlex
import sys
from importlib.metadata import version

import pytest

from kvraft.lib.program.optional_deps import NotInstalled, need


@pytest.mark.parametrize("module", ["yaml", "jinja2.sandbox", "pyroute2", "dbus_fast"])
def test_the_advice_installs_the_library_for_this_interpreter(monkeypatch, module):
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(NotInstalled, match=r"^this needs \w+, which is missing: ") as caught:
        need(module, "this")
    *pip, distribution = shlex.split(str(caught.value).partition("missing: ")[2])
    assert pip == [sys.executable, "-m", "pip", "install"]
    assert "kvraft" not in distribution
    assert version(distribution)
