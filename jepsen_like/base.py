"""What all parts of the harness share: `Violation`, units of time and `Closing`."""

from typing import Final, Self

MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000


class Violation(Exception):
    """A guarantee was violated; the message says which one and how."""


class Closing:
    """Closes itself at the end of a `with` block."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        raise NotImplementedError
