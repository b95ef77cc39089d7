"""The backend that runs units on systemd. Start with `backend`; `manager` is its D-Bus client."""
