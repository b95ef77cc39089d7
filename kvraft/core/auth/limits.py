"""Limits of users, roles and passwords, each with the reason for its value."""

from __future__ import annotations

from typing import Final

PASSWORD_THREADS: Final = 2  # at 50 ms a check: 40 first logins a second, and cores left over
MAX_PASSWORD_JOBS: Final = 96  # checks that wait or run: 2.4 s for the last one to be served
MAX_PASSWORD_JOBS_PER_OWNER: Final = 32  # of one user name or address: leaves room for others
MAX_REMEMBERED_PASSWORDS: Final = 4096  # results of checks, right and wrong each: under 1 MB
