"""The loop's debug mode still finds errors, although it records no stacks."""

import asyncio
import logging
import threading

from tests.conftest import Run


def test_call_from_the_wrong_thread_is_rejected(run: Run) -> None:
    problems: list[str] = []

    def call(loop: asyncio.AbstractEventLoop) -> None:
        try:
            loop.call_soon(print)
        except RuntimeError as error:
            problems.append(str(error))

    async def main() -> None:
        thread = threading.Thread(target=call, args=(asyncio.get_running_loop(),))
        thread.start()
        thread.join()

    run(main())
    (problem,) = problems
    assert "Non-thread-safe operation" in problem


def test_a_slow_callback_is_reported(run: Run) -> None:
    reported: list[str] = []

    def note(record: logging.LogRecord) -> bool:
        reported.append(record.getMessage())
        return False

    async def main() -> None:
        asyncio.get_running_loop().slow_callback_duration = 0.0
        await asyncio.sleep(0)

    logger = logging.getLogger("asyncio")
    logger.addFilter(note)
    try:
        run(main())
    finally:
        logger.removeFilter(note)
    assert any(text.startswith("Executing ") for text in reported)
