"""How `make handlers` decides that a handler was executed."""

from tests.support.handlers import handlers

SOURCE = """\
try:
    with suppress(KeyError):
        work()
except ValueError:
    pass
except OSError:
    pass
with lock, suppress(KeyError):
    work()
"""


def test_a_handler_counts_only_if_it_has_handled_an_exception(tmp_path):
    path = tmp_path / "module.py"
    path.write_text(SOURCE)
    found = handlers(path, lines={1, 2, 3, 4, 6, 7, 8, 9}, suppressed={f"{path}:8"})
    assert dict(found) == {2: False, 4: False, 6: True, 8: True}
