"""Renders a template with the keys of its resource.

Templates whose names end with `.j2` are written in Jinja2, and have confd's functions, too:

    {% for pair in gets("/upstream/*") %}
    server {{ pair.value }};
    {% endfor %}

In these templates an undefined name is an error, and the trailing newline is kept. They run in a
sandbox, so a template cannot access the rest of the process.
"""

import codecs
import os
import posixpath
import socket
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from kvraft.errors import CallerError
from kvraft.layers.confd.functions import json_text, keys, scalars
from kvraft.layers.confd.functions.host import Host, Service, Time, host_functions
from kvraft.layers.confd.functions.keys import Keys
from kvraft.layers.confd.logger import log
from kvraft.lib.go.template import Template, TemplateError
from kvraft.lib.go.template.signatures import Function
from kvraft.lib.go.template.values import to_bytes
from kvraft.lib.program.optional_deps import import_optional
lazy from kvraft.lib.net import srv

_JINJA_SUFFIX: Final = ".j2"
# Jinja2 uses this file name for a template that was created from a string.
_JINJA_SOURCE: Final = "<template>"


class RenderingError(CallerError):
    """A template cannot be read or rendered."""


type _Compiled = Callable[[Mapping[str, str] | None], str]


class Renderer:
    """A template file with the keys of one run. It is compiled on first use."""

    def __init__(self, path: str, visible_keys: Keys) -> None:
        self._path = path
        self._keys = visible_keys
        self._compiled: _Compiled | None = None

    def render(self, names: Mapping[str, str] | None = None) -> bytes:
        """Render the template; `names` are variables beside the keys.

        Raises RenderingError, TemplateError. Blocks while it looks up names, if the template does.
        """
        # The new error must not refer to the MemoryError, whose traceback holds the large values.
        with suppress(MemoryError):
            if self._compiled is None:
                self._compiled = _compile(self._path, self._keys)
            return to_bytes(self._compiled(names))
        raise RenderingError(f"template: {posixpath.basename(self._path)}: out of memory")


def _compile(path: str, visible_keys: Keys) -> _Compiled:
    try:
        with open(path, "rb") as file:
            data = file.read()
    except FileNotFoundError:
        raise RenderingError(f"Missing template: {path}") from None
    except OSError as error:
        raise RenderingError(f"Unable to process template {path}, {error.strerror}") from None
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or b"\0" in data[:4]:
        # Copied verbatim, it would replace a working file.
        reason = "it is saved as UTF-16; save it as UTF-8"
        raise RenderingError(f"Unable to process template {path}, {reason}")
    text = data.decode("utf-8-sig", "surrogateescape")
    if path.endswith(_JINJA_SUFFIX):
        return compile_jinja(path, text, visible_keys)
    try:
        template = Template.parse(
            posixpath.basename(path), text, functions(visible_keys, SystemHost())
        )
    except TemplateError as error:
        raise RenderingError(f"Unable to process template {path}, {error}") from None
    return template.render


def compile_jinja(path: str, text: str, visible_keys: Keys) -> _Compiled:
    """Compile a Jinja2 template, which may include other templates of its directory.

    Compiling and rendering raise RenderingError, which names the line.
    """
    directory, name = posixpath.split(path)
    jinja2, sandbox = import_optional("jinja2", name), import_optional("jinja2.sandbox", name)
    environment = sandbox.ImmutableSandboxedEnvironment(
        loader=jinja2.FileSystemLoader(directory, encoding="utf-8-sig"),
        undefined=jinja2.StrictUndefined,
        keep_trailing_newline=True,
    )
    known = functions(visible_keys, SystemHost())
    environment.globals |= {called: function.call for called, function in known.items()}
    environment.globals |= json_text.JINJA_FUNCTIONS
    with _jinja_errors(name):
        template = environment.from_string(text)

    def render(names: Mapping[str, str] | None) -> str:
        # Jinja2 caches an imported template's variables, which one file must not pass to the next.
        for imported in environment.cache.values():
            imported._module = None
        with _jinja_errors(name):
            return str(template.render(names or {}))

    return render


@contextmanager
def _jinja_errors(name: str) -> Iterator[None]:
    try:
        yield
    except import_optional("jinja2", name).TemplateSyntaxError as error:
        raise RenderingError(f"template: {name}:{error.lineno}: {error.message}") from None
    except UnicodeDecodeError as error:
        reason = "an included template is not valid UTF-8; save it as UTF-8"
        raise RenderingError(f"template: {name}:{_template_line(error)}: {reason}") from None
    except MemoryError:
        raise
    except Exception as error:  # a template can raise any exception
        raise RenderingError(f"template: {name}:{_template_line(error)}: {error}") from None


def _template_line(error: Exception) -> int:
    """Find the number of the template line that raised the error."""
    frames = traceback.extract_tb(error.__traceback__)
    return next((frame.lineno or 0 for frame in frames[::-1] if frame.filename == _JINJA_SOURCE), 0)


def functions(visible_keys: Keys, host: Host) -> dict[str, Function]:
    """Collect confd's template functions, without the built-in ones of Go templates.

    `cget` and the other functions for encrypted values are missing: confd has them only with a
    keyring, and nothing here reads one.
    """
    return {
        **json_text.FUNCTIONS,
        **keys.FUNCTIONS,
        **scalars.FUNCTIONS,
        **keys.functions(visible_keys),
        **host_functions(host),
    }


class SystemHost:
    """The real `Host`. Lookups block."""

    def now(self) -> Time:
        time_ns = time.time_ns()
        here = time.localtime(time_ns // 1_000_000_000)
        return Time(time_ns, here.tm_gmtoff, here.tm_zone, time.monotonic_ns())

    def variable(self, name: str) -> str:
        return os.environ.get(name, "")

    def file_exists(self, path: str) -> bool:
        return os.path.exists(path)

    def addresses(self, name: str) -> list[str]:
        try:
            found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except OSError, UnicodeError:
            return []
        return list({str(address[0]) for *_, address in found})

    def services(self, service: str, protocol: str, name: str) -> list[Service]:
        try:
            found = srv.look_up(f"_{service}._{protocol}.{name}" if service or protocol else name)
        except srv.SrvLookupError as error:
            # Rendering continues after a failed lookup, as in confd. Log a warning, unless the
            # records simply do not exist.
            if not error.missing:
                log.warning("%s", error)
            return []
        return [Service(*each) for each in found]
