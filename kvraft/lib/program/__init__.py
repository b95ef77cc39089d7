"""What the servers and daemons share: flags, logs, signals, systemd."""
