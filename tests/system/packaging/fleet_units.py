"""Units under real systemd that a restart of fleetd must leave alone."""

from typing import Final

from jepsen_like.cluster.members import wait_until
from tests.system.packaging.debian import Debian

_SLEEP: Final = "[Service]\nExecStart=/bin/sleep inf\n"
_JOB: Final = "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo %n >>/root/jobs'\n"
LOADED: Final = {
    "srv.mount": "[Mount]\nWhat=tmpfs\nWhere=/srv\nType=tmpfs\n",
    "db.service": _SLEEP,
    "announce.service": f"[Unit]\nBindsTo=web.service\nAfter=web.service\n{_SLEEP}",
    "report.service": _SLEEP,
}
LAUNCHED: Final = {
    "web.service": f"[Unit]\nRequires=db.service srv.mount\nWants=announce.service\n{_SLEEP}",
    "report.timer": "[Timer]\nOnActiveSec=1\nAccuracySec=1ms\n",
    "migrate.service": f"[Unit]\nRequires=db.service\nAfter=db.service\n{_JOB}",
    "setup.service": f"{_JOB}[X-Fleet]\nGlobal=true\n",
    "other.service": _SLEEP,
}
RUNNING: Final = (*LOADED, "web.service", "report.timer")


def start(debian: Debian) -> str:
    """Start the units; return a description that changes if one of them stops or starts again."""
    for name, text in (LOADED | LAUNCHED).items():
        (debian.root / "root" / name).write_text(text)
    debian.do(f"cd /root && kvraft-fleetctl load {' '.join(LOADED)}")
    debian.do(f"cd /root && kvraft-fleetctl start {' '.join(LAUNCHED)}")

    def is_reported() -> bool:
        lines = debian.do("kvraft-fleetctl list-units --no-legend --fields=unit,active")
        active = {line.split()[0] for line in lines.splitlines() if line.split()[1] == "active"}
        return "activating" not in lines and active >= {*RUNNING, "other.service"}

    wait_until("both jobs have run", lambda: debian.run("cat /root/jobs")[1].count(".service") == 2)
    wait_until("fleet reports the units", is_reported)
    return _describe(debian)


def after_restart(debian: Debian) -> str:
    """Wait until the new daemon has applied a command; return the same description as `start`."""
    wait_until("it stops a unit", lambda: debian.run("kvraft-fleetctl stop other")[0] == 0)
    wait_until("the unit stops", lambda: debian.systemctl("is-active", "other") == "inactive\n")
    wait_until("systemd is idle", lambda: not debian.systemctl("list-jobs", "--no-legend"))
    return _describe(debian)


def _describe(debian: Debian) -> str:
    runs = debian.systemctl("show", "--property=Id,ActiveState,InvocationID", *RUNNING)
    return runs + debian.do("cat /root/jobs")
