"""Sphinx configuration of the manual (`make docs`).

The source directory is the whole repository, so that relative links work both on GitHub and in the
manual. The build needs no network.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

from sphinx.application import Sphinx

ROOT: Final = Path(__file__).parent.parent
sys.path.insert(0, str(ROOT))

from kvraft import __version__  # noqa: E402

project = "kvraft"
author = "the authors of kvraft"
copyright = "the authors of kvraft"  # noqa: A001
release = version = __version__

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
    "benchmarks/README.md",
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
html_show_sphinx = False
html_copy_source = False
html_theme_options = {"navigation_with_keys": True}

# --- the interface, from docstrings --------------------------------------------------------

# A word in single backticks is code in our docstrings, as it is in Markdown.
default_role = "code"
autodoc_default_options = {"members": True, "member-order": "bysource", "undoc-members": True}
autodoc_typehints = "signature"
autodoc_typehints_format = "short"
autodoc_preserve_defaults = True
autoclass_content = "both"
add_module_names = False
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 88


def mark_literal_blocks(
    app: Sphinx, what: str, name: str, obj: object, options: object, lines: list[str]
) -> None:
    """Render the indented passages of a docstring as literal blocks.

    Our docstrings are not reStructuredText; an indented passage is a diagram or code.
    """
    if lines and lines[0].startswith(("Alias for field number", "Create new instance of")):
        lines.clear()  # the generated docstrings of named tuples are useless
    marked: list[str] = []
    literal = False
    for line in lines:
        indented = line.startswith("    ")
        if indented and not literal:
            marked += ["", "::", ""] if marked and marked[-1].strip() else ["::", ""]
            literal = True
        elif line.strip() and not indented and literal:
            literal = False
            if marked[-1].strip():
                marked.append("")
        marked.append(line)
    lines[:] = marked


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


def setup(app: Sphinx) -> None:
    """Register the two hooks."""
    app.connect("autodoc-process-docstring", mark_literal_blocks)
    app.connect("source-read", point_at_pages)
