"""The date in HTTP headers."""

from email.utils import formatdate

from kvraft.lib.clock import http_date


def test_http_date_matches_email_formatdate() -> None:
    month_s = 30 * 24 * 3600 + 3661
    for moment_s in range(0, 30 * month_s, month_s):
        assert http_date(moment_s) == formatdate(moment_s, usegmt=True)
