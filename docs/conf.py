"""Sphinx configuration of the manual (`make docs`).

The source directory is the whole repository, so that relative links work both on GitHub and in the
manual. The build needs no network.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexers import get_lexer_for_filename
from sphinx.application import Sphinx
from sphinx.ext.napoleon.docstring import GoogleDocstring

ROOT: Final = Path(__file__).parent.parent
sys.path.insert(0, str(ROOT))

import kvraft  # noqa: E402
from kvraft.embedded.options import ClusterOptions  # noqa: E402

project = "kvraft"
author = "the authors of kvraft"
copyright = "the authors of kvraft"  # noqa: A001
release = version = kvraft.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc"]
root_doc = "docs/index"
include_patterns = [
    "docs/**",
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "THREAT_MODEL.md",
    "benchmarks/README.md",
    "jepsen_like/README.md",
]
# The first two keep Sphinx from scanning virtual environments and build output.
exclude_patterns = [".*", "build", "docs/_*/**"]

# --- pages -------------------------------------------------------------------------------

myst_heading_anchors = 4  # the same anchors as on GitHub
highlight_language = "text"

# --- appearance --------------------------------------------------------------------------

html_theme = "furo"
html_title = f"kvraft {version}"
html_extra_path = ["_extra"]  # the redirect from the root
html_static_path = ["_static"]
html_css_files = ["manual.css"]
html_show_sphinx = False
html_copy_source = False
html_theme_options = {"navigation_with_keys": True}

# --- the interface, from docstrings --------------------------------------------------------

# A word in single backticks is code in our docstrings, as it is in Markdown.
default_role = "code"
autodoc_default_options = {"members": True, "member-order": "bysource"}
autodoc_typehints = "signature"
autodoc_typehints_format = "short"
autoclass_content = "both"
toc_object_entries_show_parents = "hide"
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 88

_SECTIONS: Final = ("Args:", "Attributes:", "Returns:", "Raises:")
# The library creates the instances of these classes, so the manual omits their constructors.
_RETURNED: Final = """
    Auth Claim Election Iteration Lease Links Lock SharedMapping SyncElection SyncLease SyncLock
    SyncMapping SyncMember Watch
""".split()


def format_docstring(
    app: Sphinx, what: str, name: str, obj: object, options: object, lines: list[str]
) -> None:
    """Convert a docstring to reStructuredText.

    Before the first section, an indented passage is a diagram or code.
    """
    if lines and lines[0].startswith(("Alias for field number", "Create new instance of")):
        lines.clear()  # the generated docstrings of named tuples are useless

    marked: list[str] = []
    literal = in_sections = False
    for line in lines:
        in_sections = in_sections or line in _SECTIONS
        indented = line.startswith("    ") and not in_sections
        if indented and not literal:
            is_python = re.match(r" +(async|await|def|with) ", line)
            marked += ["", f".. code-block:: {'python' if is_python else 'text'}", ""]
            literal = True
        elif line.strip() and not indented and literal:
            literal = False
            marked.append("")
        marked.append(line if literal else re.sub(r"`[^`]+`|\b\w+\b(?!:)", link_class, line))

    # Napoleon would take the text before a colon in the docstring of a property for its type.
    lines[:] = GoogleDocstring(marked).lines() if in_sections else marked


def link_class(match: re.Match[str]) -> str:
    """Link a name such as `Lock.acquire`, or an exported one such as KeyNotFound."""
    is_exported = match[0] in kvraft.__all__ and match[0][0].isupper()
    if is_exported or re.fullmatch(r"`[A-Z][a-z][\w.]*`", match[0]):
        return f":py:obj:`.{match[0].strip('`')}`"
    return match[0]


def format_signature(
    app: Sphinx, what: str, name: str, obj: object, options: object, *signature: str | None
) -> tuple[str, str | None] | None:
    """Omit private constructors, and show a function that is a default value by its name."""
    parameters, result = signature
    if not parameters:
        return None
    if name.rpartition(".")[2] in _RETURNED:
        return "", None
    return re.sub(r"<(?:built-in )?function (\w+)>", r"\1", parameters), result


def skip_inherited_option(app: Sphinx, what: str, name: str, *_: object) -> bool | None:
    """List each option once; a TypedDict copies the fields of its base class."""
    is_node_option = app.env.temp_data.get("autodoc:class") == "NodeOptions"
    return True if is_node_option and name in ClusterOptions.__annotations__ else None


# --- links -------------------------------------------------------------------------------


_FOLDER: Final = re.compile(r"\]\(([\w./-]+)\)")


def point_at_pages(app: Sphinx, name: str, source: list[str]) -> None:
    """Point each link to a directory at its README, as on GitHub."""
    here = Path(app.env.doc2path(name)).parent

    def page_of(match: re.Match[str]) -> str:
        target = here / match[1]
        if target.is_dir() and (target / "README.md").exists():
            return f"]({match[1].rstrip('/')}/README.md)"
        return match[0]

    source[0] = _FOLDER.sub(page_of, source[0])


_CODE_LINK: Final = re.compile(r"\[([^\[\]]+)\]\(((?:\.\./)*)((?:kvraft|tests)/\S+?\.(?:py|txt))\)")


def point_at_listings(app: Sphinx, name: str, source: list[str]) -> None:
    """Point each link to code at a listing; Sphinx would offer the file as a download."""

    def listing_of(match: re.Match[str]) -> str:
        label, to_root, path = match.groups()
        text = (ROOT / path).read_text("utf-8")
        position = 0
        for part in label.strip("`").split("."):
            if found := re.compile(rf"\b(def|class) {re.escape(part)}\b").search(text, position):
                position = found.end()
        anchor = f"#line-{len(text[:position].splitlines())}" if position else ""
        return f'<a href="{to_root}{path}.html{anchor}">{label}</a>'

    for *_, path in _CODE_LINK.findall(source[0]):
        app.env.note_dependency(ROOT / path)
    source[0] = _CODE_LINK.sub(listing_of, source[0])


def listings(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    """Generate a page for each file of code that the manual links to."""
    texts = (Path(app.env.doc2path(name)).read_text("utf-8") for name in app.env.found_docs)
    for path in sorted({path for text in texts for *_, path in _CODE_LINK.findall(text)}):
        text = (ROOT / path).read_text("utf-8")
        code = highlight(text, get_lexer_for_filename(path), HtmlFormatter(linespans="line"))
        body = f'<h1>{Path(path).name}</h1><p>{path}</p><div class="highlight-text">{code}</div>'
        yield path, {"title": path, "body": body}, "page.html"


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("autodoc-process-docstring", format_docstring)
    app.connect("autodoc-process-signature", format_signature)
    app.connect("autodoc-skip-member", skip_inherited_option)
    app.connect("source-read", point_at_pages)
    app.connect("source-read", point_at_listings)
    app.connect("html-collect-pages", listings)
