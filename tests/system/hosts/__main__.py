"""Builds the packages and installs the systems that the tests need, unless they are up to date."""

import subprocess

from tests.system.hosts import manual, systems

if reason := systems.missing():
    print(f"not run: {reason}")
else:
    manual.unpack_previous()
    subprocess.run(["make", "--no-print-directory", "deb"], check=True)
    systems.server()
    systems.docker()
