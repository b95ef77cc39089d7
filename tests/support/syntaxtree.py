"""Syntax trees of our own files."""

import ast
import gc


def parse(text: str, path: str = "<text>") -> ast.Module:
    """Like `ast.parse`, but with garbage collection disabled.

    A finalizer that prints a traceback parses the line, too, and Python 3.11 then raises an error
    in the outer call (python/cpython#106905).
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return ast.parse(text, path)
    finally:
        if was_enabled:
            gc.enable()
