"""The `datetime` template function and Go's time layouts."""

import pytest

from kvraft.layers.confd.functions.host import Time, host_functions
from kvraft.lib.go.template.printf import sprintf
from kvraft.lib.go.template.verbs import text_of
from tests.layers.confd.fakes import FakeHost

# 2026-11-20 18:17:24.878394864 UTC, a Friday
NOW = Time(1795198644_878394864, monotonic_ns=5462659)
EVENING = Time(1795198644_870000000, -(3 * 3600 + 30 * 60), "NST")
NEW_YEAR = Time(1767225600_000000000)


@pytest.mark.parametrize(
    ("timestamp", "layout", "text"),
    [
        (NOW, "2006-01-02T15:04:05Z07:00", "2026-11-20T18:17:24Z"),
        (EVENING, "2006-01-02T15:04:05Z07:00", "2026-11-20T14:47:24-03:30"),
        (
            EVENING,
            "-0700 -07 -07:00:00 -070000 Z07 Z0700 MST",
            "-0330 -03 -03:30:00 -033000 -03 -0330 NST",
        ),
        (NOW, "Mon, 02 Jan 2006 15:04:05 MST", "Fri, 20 Nov 2026 18:17:24 UTC"),
        (NOW, "Monday January 2 3:4:5 PM pm 06", "Friday November 20 6:17:24 PM pm 26"),
        (NEW_YEAR, "Jan _2 03:04 PM|1/2|__2|002|_2006", "Jan  1 12:00 AM|1/1|  1|001|_2026"),
        (NOW, "05.000 05,000000 05.999999999", "24.878 24,878394 24.878394864"),
        (EVENING, "05.999 05.00 05.0005", "24.87 24.87 24.0024"),
        (NEW_YEAR, "05.999|.9|.0", "00||.0"),
        (NOW, "Month Janet Monk at 7 o'clock X", "Month Janet Monk at 7 o'clock X"),
        (NOW, "", ""),
    ],
)
def test_time_is_formatted_with_go_layouts(timestamp, layout, text):
    assert timestamp.format(layout) == text


def test_time_is_printed_as_in_go():
    assert text_of(NOW) == "2026-11-20 18:17:24.878394864 +0000 UTC m=+0.005462659"
    assert text_of(EVENING) == "2026-11-20 14:47:24.87 -0330 NST"
    assert text_of(NEW_YEAR) == "2026-01-01 00:00:00 +0000 UTC"


def method(timestamp, name):
    return timestamp.methods()[name].call()


def test_time_methods_return_date_and_time_components():
    names = ["Year", "Month", "Day", "Hour", "Minute", "Second", "Nanosecond", "Weekday", "YearDay"]
    assert [text_of(method(NOW, name)) for name in names] == (
        "2026 November 20 18 17 24 878394864 Friday 324".split()
    )
    assert method(EVENING, "Hour") == 14
    assert method(NOW, "Unix") == 1795198644
    assert method(NOW, "UnixMilli") == 1795198644_878
    assert method(NOW, "UnixMicro") == 1795198644_878394
    assert method(NOW, "UnixNano") == NOW.time_ns
    assert method(EVENING, "UTC") == Time(EVENING.time_ns)
    month = method(NOW, "Month")
    assert sprintf("%v %d %T %s", [month] * 4) == "November 11 time.Month November"


def test_datetime_function_reads_the_clock_on_each_call():
    host = FakeHost({})
    host.now = iter([NOW, EVENING]).__next__
    datetime = host_functions(host)["datetime"]
    assert [datetime.call(), datetime.call()] == [NOW, EVENING]
