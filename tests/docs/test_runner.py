"""A wrong example must not pass, and `--update` repairs a page. The manual covers the rest."""

from pathlib import Path

import pytest

from tests.docs import runner
from tests.docs.markdown import MarkdownError, parse, same, typed
from tests.docs.playground import Playground

# None of these pages needs a member.
PAGE_MARK = "<!-- page: own servers -->\n\n"
# A background command that prints only after the page has written a line to the pipe.
LATE = "{ read line < pipe; echo late; } &"


def run(directory: Path, text: str) -> tuple[list[str], str]:
    """What is wrong with a page, and the page as `--update` rewrites it."""
    path = directory / "page.md"
    path.write_text(PAGE_MARK + text)
    with Playground() as playground, pytest.MonkeyPatch.context() as patch:
        patch.setattr(runner, "PAGES_ROOT", directory)
        patch.setattr(runner, "BACKGROUND_TIMEOUT_S", 0.0)
        patch.setattr(runner, "STARTED_TIMEOUT_S", 0.0)
        report = runner.run_page(path, playground, update=True)
    return report.wrong, path.read_text().removeprefix(PAGE_MARK)


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        ("```console\n$ echo one\ntwo\nthree\n```\n", "page.md:4: $ echo one"),
        ("```python\nprint(1)\n```\n", "does not show"),
        (
            f"```console\n$ mkfifo pipe; {LATE}\n$ echo now > pipe; wait; echo mine\nmine\n```\n",
            "page.md:4: $ mkfifo pipe",
        ),
        (
            f"```console\n$ mkfifo pipe; {LATE}\n```\n\n```console\n$ echo now > pipe; wait\n```\n",
            "actual output\nlate",
        ),
    ],
    ids=["command", "program", "background", "background after its block"],
)
def test_wrong_output_is_reported_and_updated(text: str, reported: str, tmp_path: Path) -> None:
    (wrong,), updated = run(tmp_path, text)
    assert reported in wrong
    assert "late" in updated if LATE in text else run(tmp_path, updated)[0] == []


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        ("```sh\necho why; false\n```\n", "exit code 1\nwhy"),
        ("```python\n1 / 0\n```\n", '"page.md", line 4'),
        ("<!-- fails: KeyError -->\n```python\npass\n```\n", "ended by nothing"),
        (
            "```sh\nmkfifo pipe\n```\n\n<!-- another terminal -->\n```console\n$ cat pipe\n```\n",
            "page.md:8: does not watch within 0 s",
        ),
    ],
    ids=["script", "exception", "no exception", "no watch"],
)
def test_failing_example_is_reported(text: str, reported: str, tmp_path: Path) -> None:
    (wrong,), _ = run(tmp_path, text)
    assert reported in wrong


@pytest.mark.parametrize(
    ("expected", "actual"),
    [
        (["value"], ["other"]),
        (["value"], []),
        ([], ["value"]),
        (["a", "b"], ["b", "a"]),
        (["a", "..."], ["b"]),
        (['{"value":"8"}'], ['{"value":"9"}']),
        (["Error:  100: Key not found (/a) [7]"], ["Error:  101: Compare failed (/a) [7]"]),
        (["ttl 30"], ["ttl 31"]),
    ],
)
def test_output_comparison_detects_differences(expected: list[str], actual: list[str]) -> None:
    assert not same(expected, actual)


def test_unfenced_mismarked_and_malformed_blocks_are_detected() -> None:
    assert parse("Text.\n\n    kvraftctl get /a\n").unfenced == {3: "kvraftctl get /a"}
    (block,) = parse("<!-- not run: no wings -->\nText.\n```sh\nfly\n```\n").blocks
    assert not block.mark, "a mark applies only to the block right after it"
    with pytest.raises(MarkdownError, match="line 1"):
        parse("```sh\nls\n")
    with pytest.raises(MarkdownError, match="line 2"):
        typed(parse("```console\noutput\n```\n").blocks[0])


def test_progress_notes_of_a_slow_machine_are_ignored() -> None:
    notes = ["a@1.service: waiting to be scheduled", 'still running "kill": there is no leader']
    assert same(["a", "b"], ["a", *notes, "b"])
    assert not same(["a", "b"], ["a", *notes])
