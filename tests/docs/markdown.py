"""Parses the blocks of a page, and compares the output that they show with real output.

Only fenced and indented blocks are recognized. Instructions for the runner, which readers need not
see, are comments above a block:

    <!-- not run: REASON -->      the block cannot run here
    <!-- file: NAME -->           the block is saved as a file for later blocks
    <!-- another terminal -->     a watch that prints its output while the next block runs
    <!-- another terminal: does not watch -->    the same, without waiting for a watch to open
    <!-- stays -->                a server that must print the output shown, and keeps running
    <!-- typed there -->          lines that are typed into that server, after `> `
    <!-- fails: NAME -->          a program that must raise this exception

and for a whole page, before its first block: `<!-- page: not run: REASON -->`, or
`<!-- page: own servers -->` if it starts its own servers on the ports it names.
"""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

MARKS: Final = ("not run", "file", "another terminal", "stays", "typed there", "fails")
DOES_NOT_WATCH: Final = "does not watch"
# Languages of blocks that readers type: these must run, or have a `not run` reason.
RUNNABLE: Final = ("console", "python", "sh")

_FENCE: Final = re.compile(r"^(?P<indent> {0,3})(?P<ticks>`{3,})\s*(?P<language>[\w{}-]*)")
_COMMENT: Final = re.compile(r"^\s*<!-- (?P<text>.*?) -->\s*$")
# An operations page names the machine on which a block is typed: there are three of them.
_MACHINE: Final = re.compile(
    r"^# (?:anywhere|on each|on each client machine|on 10\.\d+\.\d+\.\d+)$"
)
_LOOKS_TYPED: Final = re.compile(
    r"^(?:\$ |(?:kvraft|kvraftctl|kvraft-discovery|etcdctl|curl|make|pip|export|openssl|python3?) )"
)


@dataclass
class Block:
    """A fenced block; `line` is that of its opening fence, counted from 1.

    `output` is the ```text block directly after a Python block, with its output.
    """

    line: int
    language: str
    text: list[str]
    mark: str = ""
    argument: str = ""
    output: Block | None = None

    @property
    def first_text_line(self) -> int:
        """The number of the line after the fence."""
        return self.line + 1


class Typed(NamedTuple):
    """A command in a console block, its source lines, and its expected output."""

    command: str
    shown: list[str]
    expected: list[str]


@dataclass
class Page:
    """All blocks of a page in order; `mark` is that of the page."""

    blocks: list[Block] = field(default_factory=list)
    mark: str = ""
    argument: str = ""
    # line -> first line of an indented block that looks like commands
    unfenced: dict[int, str] = field(default_factory=dict)


class MarkdownError(Exception):
    """A page cannot be parsed; the message names the line."""


def parse(text: str) -> Page:
    """Parse a page into its blocks."""
    page = Page()
    lines = text.split("\n")
    mark, argument = "", ""
    number = 0
    while number < len(lines):
        line = lines[number]
        number += 1
        fence = _FENCE.match(line)
        if fence is not None:
            start = number
            number = _end_of_fence(lines, number, fence["ticks"])
            body = [each.removeprefix(fence["indent"]) for each in lines[start : number - 1]]
            block = Block(start, fence["language"], body, mark, argument)
            _append(page, block, lines)
            mark, argument = "", ""
        elif (comment := _COMMENT.match(line)) is not None:
            name, _, rest = comment["text"].partition(": ")
            if name == "page":
                page.mark, _, page.argument = rest.partition(": ")
            elif name in MARKS:
                mark, argument = name, rest
        elif line.startswith("    ") and _LOOKS_TYPED.match(line.strip()) and number > 1:
            if not lines[number - 2].strip():
                page.unfenced[number] = line.strip()
        elif line.strip():
            mark, argument = "", ""
    return page


def _end_of_fence(lines: list[str], number: int, ticks: str) -> int:
    for index in range(number, len(lines)):
        if lines[index].strip() == ticks:
            return index + 1
    raise MarkdownError(f"line {number}: this block has no closing fence")


def _append(page: Page, block: Block, lines: list[str]) -> None:
    if not block.mark and block.text and _MACHINE.match(block.text[0]):
        block.mark, block.argument = "not run", "it belongs to one of several machines"
    before = page.blocks[-1] if page.blocks else None
    if block.language == "text" and before is not None and before.language == "python":
        end = before.line + len(before.text) + 1
        if not "".join(lines[end : block.line - 1]).strip():
            before.output = block
            return
    page.blocks.append(block)


def typed(block: Block, prompt: str = "$ ") -> list[Typed]:
    """The commands of a console block: `$ ` begins one, `> ` continues it."""
    commands: list[Typed] = []
    for number, line in enumerate(block.text, block.first_text_line):
        if line.startswith(prompt):
            commands.append(Typed(line[2:], [line], []))
        elif not commands:
            raise MarkdownError(f"line {number}: a console block begins with `{prompt}`")
        elif line.startswith("> ") and not commands[-1].expected:
            last = commands.pop()
            commands.append(Typed(f"{last.command}\n{line[2:]}", [*last.shown, line], []))
        else:
            commands[-1].expected.append(line)
    return commands


# Patterns of output that varies between runs, with their placeholders; applied in this order.
VARYING: Final = tuple(
    (re.compile(pattern), name)
    for pattern, name in (
        (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)", "<time>"),
        (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)?", "<time>"),
        (r"\b[A-Z][a-z]{2}, \d\d [A-Z][a-z]{2} \d{4} \d\d:\d\d:\d\d GMT", "<time>"),
        (r'("(?:created|modified)Index": ?)\d+', r"\1<index>"),
        (r'("(?:created|modified|etcd)_index": ?)\d+', r"\1<index>"),
        (r'("(?:time|ttl)": ?)[\d.]+', r"\1<time>"),
        (r"((?:Created|Modified|Etcd|Raft)-Index: )\d+", r"\1<index>"),
        (r"(X-Raft-Term: )\d+", r"\1<term>"),
        (r"(Content-Length: )\d+", r"\1<length>"),
        (r"^(Index: )\d+", r"\1<index>"),
        (r'("index": ?)\d+', r"\1<index>"),
        (r"(\) |^)\[\d+(?:/\d+)?\]$", r"\1[<index>]"),
        (r"\b\d{20}\b", "<in order>"),
        (r"\b(?=[0-9a-f]*\d)[0-9a-f]{12,16}\b", "<id>"),
        (r"\b[0-9a-f]{32}\b", "<token>"),
        (r"\b[0-9a-f]{64}\b", "<digest>"),
        (r"\b(raft index +)\d+", r"\1<index>"),
        (r"^ +\d+(  <time>)", r"<index>\1"),  # of `kvraft log`
        (r"\b\d+(?:\.\d+)?(?: ?(?:ms|µs|us)| ?s(?:econds)?)\b", "<duration>"),
        (r"(?<=<duration>) \(\d+:\d\d:\d\d\)$", ""),  # pytest adds this after a minute
        (r"/tmp/[\w.-]+", "<directory>"),
        (r"\bisLeader=(?:true|false)\b", "isLeader=<yes or no>"),
        # of `kvraft dev`: the columns are as wide as the ports, and any member may win an election
        (r"^(\s*m\d  http://\S+) +(?:leader|follower) +term \d+, index \d+", r"\1 <role>"),
        (r'^Killed (m\d); "start \1"', "Killed <member>"),
        (r"^m\d is the leader in term \d+", "<member> leads"),
    )
)
_ANY: Final = "..."
# Printed only if a command takes longer than usual: by kvraft-fleetctl, and by `kvraft dev`.
_PROGRESS_NOTE: Final = re.compile(r'\S+: waiting to be scheduled|still running ".*".*')


def plain(line: str) -> str:
    """Replace the varying parts of a line by placeholders, and strip trailing spaces."""
    for pattern, name in VARYING:
        line = pattern.sub(name, line)
    return line.rstrip()


def same(expected: list[str], actual: list[str]) -> bool:
    """Whether the output matches the page.

    Ids, times and indices differ in each run, so they match any other of their kind. Within a line
    `...` matches anything; alone on a line it matches any number of lines. Progress notes of a slow
    machine are ignored.
    """
    return _same(expected, [line for line in actual if not _PROGRESS_NOTE.fullmatch(line.strip())])


def _same(expected: list[str], actual: list[str]) -> bool:
    if not expected:
        return not actual
    if expected[0].strip() == _ANY:
        return any(_same(expected[1:], actual[skip:]) for skip in range(len(actual) + 1))
    return bool(actual) and _same_line(expected[0], actual[0]) and _same(expected[1:], actual[1:])


def _same_line(expected: str, actual: str) -> bool:
    if _ANY not in expected:
        return plain(expected) == plain(actual)
    pattern = ".*".join(re.escape(part) for part in plain(expected).split(_ANY))
    return re.fullmatch(pattern, plain(actual)) is not None
