"""Digest comparison between members, and the frames that carry the digests."""

from typing import Any

import pytest

from kvraft.core.replica.digests import CheckReport, CheckVerdict, DigestComparison, compare_digests
from kvraft.server.runtime.frames import FRAME_NUMBERS, frame_from_wire
from kvraft.server.transport.codec import FrameDecoder, FrameEncoder, MalformedFrame

A, B, C = b"a" * 32, b"b" * 32, b"c" * 32


@pytest.mark.parametrize(
    ("digests", "voters", "expected"),
    [
        ({1: A, 2: A, 3: A}, (1, 2, 3), DigestComparison(A, (1, 2, 3), ())),
        ({1: A, 2: B, 3: A}, (1, 2, 3), DigestComparison(A, (1, 3), (2,))),
        ({1: A, 2: A}, (1, 2, 3), DigestComparison(A, (1, 2), ())),
        ({1: A, 2: B}, (1, 2, 3), DigestComparison(None, (), (1, 2))),
        ({1: A, 2: B, 3: C}, (1, 2, 3), DigestComparison(None, (), (1, 2, 3))),
        ({1: A, 2: B}, (1, 2), DigestComparison(None, (), (1, 2))),
        ({1: A, 2: A}, (1, 2, 3, 4, 5), DigestComparison(None, (1, 2), ())),
        ({1: A, 2: A, 3: B, 4: C, 5: A}, (1, 2, 3, 4, 5), DigestComparison(A, (1, 2, 5), (3, 4))),
        ({1: A, 2: A, 3: B, 4: B}, (1, 2, 3, 4), DigestComparison(None, (), (1, 2, 3, 4))),
    ],
)
def test_digest_of_a_majority_of_voters_wins(
    digests: dict[int, bytes], voters: tuple[int, ...], expected: DigestComparison
) -> None:
    assert compare_digests(digests, voters) == expected


def test_learners_are_compared_but_do_not_count() -> None:
    assert compare_digests({1: A, 2: B, 8: B, 9: B}, (1, 2)) == DigestComparison(
        None, (), (1, 2, 8, 9)
    )
    assert compare_digests({1: A, 2: A, 9: B}, (1, 2)) == DigestComparison(A, (1, 2), (9,))


FRAMES: list[Any] = [CheckReport(1, 2, 3, 4, 5, A, b"0.1.0"), CheckVerdict(1, 2, 3, 4, 5, True, A)]


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: type(frame).__name__)
def test_frames_round_trip(frame: Any) -> None:
    encoded = FrameEncoder(FRAME_NUMBERS).encode([frame])
    assert list(FrameDecoder(frame_from_wire).feed(encoded)) == [frame]


@pytest.mark.parametrize("frame", FRAMES, ids=lambda frame: type(frame).__name__)
@pytest.mark.parametrize("wrong", [None, -1, 2**64, b"x" * 65, "text", 1.5, ()])
def test_frames_with_a_wrong_field_are_rejected(frame: Any, wrong: Any) -> None:
    number = FRAME_NUMBERS[type(frame)]
    for position in range(len(frame)):
        fields = (*frame[:position], wrong, *frame[position + 1 :])
        with pytest.raises(MalformedFrame):
            frame_from_wire(number, fields)
    with pytest.raises(MalformedFrame):
        frame_from_wire(number, frame[:-1])
