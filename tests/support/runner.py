"""`python -m tests.support.runner NAME TARGET...` runs `make ci`, `make nightly` or `make release`.

Each part is a target of the Makefile. All of them run, even after a failure, and a table follows. A
part counts as not run if it succeeds but prints `not run: REASON`. Each result is saved at once in
build/NAME, beside the part's log, so that an interrupted run can resume. A part that hands
PASSED_TESTS to pytest (`resume.py`) then also omits the tests that have passed.
"""

import argparse
import hashlib
import json
import os
import re
import resource
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

PASSED, FAILED, NOT_RUN = "passed", "failed", "not run"
NOT_RUN_LINE = re.compile(r"(?:^|; )not run: (.*)", re.MULTILINE)
SUMMARY_LINE = re.compile(r"^.*\b(?:passed|failed|caught|TOTAL)\b.*$", re.MULTILINE)
DETAIL_CHARS = 100  # the log has the rest
INTERRUPTED = 130


class Result(NamedTuple):
    outcome: str
    wall_s: float = 0.0
    cpu_s: float = 0.0
    commit: str = ""
    detail: str = "interrupted"


def git(*arguments: str) -> str:
    """Empty outside a clone."""
    command = ["git", *arguments]
    return subprocess.run(command, capture_output=True, errors="replace", check=False).stdout


def source_version() -> str:
    """The commit, and a digest of the uncommitted changes if there are any."""
    changes = git("status", "--porcelain") + git("diff", "HEAD")
    suffix = f"+{hashlib.sha256(changes.encode()).hexdigest()[:4]}" if changes else ""
    return git("rev-parse", "--short=8", "HEAD").strip() + suffix


def cpu_of_children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_part(target: str, log: Path, *variables: str) -> Result:
    """Run a target, and copy its output to the terminal and to the log."""
    commit, began_s, cpu_s = source_version(), time.monotonic(), cpu_of_children_s()
    command = [os.environ.get("MAKE", "make"), "--no-print-directory", target, "ARGS=", *variables]
    with (
        log.open("wb", buffering=0) as file,
        subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, "PYTHONUNBUFFERED": "1"} if sys.stdout.isatty() else None,
        ) as make,
    ):
        while data := make.stdout.read1():
            file.write(data)
            sys.stdout.buffer.write(data)
            sys.stdout.flush()
    output = log.read_text(errors="replace")
    if make.returncode != 0:
        outcome, detail = FAILED, f"see {log}"
    elif omissions := NOT_RUN_LINE.findall(output):
        outcome, detail = NOT_RUN, "; ".join(omissions)
    else:
        outcome, detail = PASSED, " ".join("".join(SUMMARY_LINE.findall(output)[-1:]).split())
    return Result(outcome, time.monotonic() - began_s, cpu_of_children_s() - cpu_s, commit, detail)


def earlier_run(options: argparse.Namespace, file: Path) -> tuple[dict[str, Result], set[str]]:
    """The results that this run continues from, and the source versions tested so far.

    Both are empty for a new run.
    """
    try:
        saved = json.loads(file.read_text())
        results = {part: Result(*row) for part, row in saved["results"].items()}
        versions = set(saved["versions"])
    except OSError, ValueError, KeyError, TypeError:
        return {}, set()
    if options.resume:
        return {part: row for part, row in results.items() if row.outcome == PASSED}, versions
    is_unfinished = not results.keys() >= set(options.parts)
    if is_unfinished and versions == {source_version()} and not options.restart:
        return results, versions
    return {}, set()


def table(results: dict[str, Result], allowed: list[str]) -> str:
    width = max(map(len, ["total", *results])) + 2

    def row(part: str, outcome: str, wall: str, cpu: str, commit: str, detail: str) -> str:
        return f"{part:<{width}}{outcome:<18}{wall:>8}{cpu:>8}  {commit:<15}{detail}".rstrip()

    def minutes(seconds: float) -> str:
        return f"{round(seconds) // 60}:{round(seconds) % 60:02}"

    lines = [row("part", "result", "wall", "CPU", "commit", "")]
    for part, (outcome, wall_s, cpu_s, commit, detail) in results.items():
        outcome += ", allowed" if outcome == NOT_RUN and part in allowed else ""
        times = minutes(wall_s), minutes(cpu_s)
        lines.append(row(part, outcome, *times, commit, detail[:DETAIL_CHARS]))
    wall_s = sum(result.wall_s for result in results.values())
    cpu_s = sum(result.cpu_s for result in results.values())
    return "\n".join([*lines, row("total", "", minutes(wall_s), minutes(cpu_s), "", "")])


def parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.support.runner")
    add = parser.add_argument
    add("name", help="of the tier")
    add("parts", nargs="+", metavar="TARGET")
    add("--allow", action="extend", nargs="*", default=[], metavar="TARGET",
        help="accept that these parts are not run, or not completely")  # fmt: skip
    add("--restart", action="store_true", help="do not resume an interrupted run")
    add("--resume", action="store_true",
        help="keep what has passed in the last run, even if the sources have changed")  # fmt: skip
    options = parser.parse_args(arguments)
    if unknown := set(options.allow) - set(options.parts):
        parser.error(f"no such part: {', '.join(unknown)}; choose from {', '.join(options.parts)}")
    return options


def main(arguments: list[str] | None = None) -> int:
    options = parse(arguments)
    file = Path("build", options.name, "results.json")
    file.parent.mkdir(parents=True, exist_ok=True)
    results, versions = earlier_run(options, file)
    if versions:
        after = f" after {', '.join(results)}" if results else ""
        print(f"--- resuming{after}; ARGS=--restart starts again")
    else:
        for passed in file.parent.glob("*.passed"):
            passed.unlink()

    def save() -> None:
        temporary = file.with_suffix(".tmp")
        temporary.write_text(json.dumps({"results": results, "versions": sorted(versions)}))
        temporary.replace(file)

    status = 0
    try:
        for number, part in enumerate(options.parts, 1):
            if part not in results:
                print(f"=== {options.name} {number}/{len(options.parts)}: {part}", flush=True)
                versions.add(source_version())
                save()
                log, passed = file.with_name(f"{part}.log"), file.with_name(f"{part}.passed")
                results[part] = run_part(part, log, f"PASSED_TESTS={passed}")
                save()
    except KeyboardInterrupt:
        status = INTERRUPTED
    shown = {part: results.get(part, Result(NOT_RUN)) for part in options.parts}
    print(f"\n{table(shown, options.allow)}")
    failed = [part for part in shown if shown[part].outcome == FAILED]
    not_run = [part for part in shown if shown[part].outcome == NOT_RUN]
    omitted = set(not_run) - set(options.allow)
    if status:
        verdict = "interrupted"
    elif failed or omitted:
        status, verdict = 1, "FAILED"
        if omitted:
            print(f"To accept what was not run: make {options.name} ALLOW='{' '.join(not_run)}'")
        print(f"To repeat only what has not passed: make {options.name} ARGS=--resume")
    else:
        verdict = f"passed, {len(not_run)} not run" if not_run else "passed"
    print(f"make {options.name}: {verdict}")
    return status


if __name__ == "__main__":
    sys.exit(main())
