"""The manual's recipes on booted Debian 13 hosts; `make hosts` runs these tests."""
