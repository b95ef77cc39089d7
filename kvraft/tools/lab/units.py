"""The unit files of a lab's host: those on its disk, and those that CoreOS has.

Only reads; `systemctl` runs the units.
"""

from __future__ import annotations

import os
import re
from typing import Final

from kvraft.layers.fleet import names, unitfile
from kvraft.layers.fleet.unitfile import UnitFile
from kvraft.tools.lab.programs import BIN_DIR, LAB, ROOT

UNIT_DIRS: Final = tuple(f"{ROOT}/{directory}/systemd/system" for directory in ("etc", "run"))
"""Of two files with one name the first counts."""
_MASKED: Final = "/dev/null"
_AGAIN: Final = "Restart=always\nRestartSec=3\n"
_ETCD: Final = (
    f"[Service]\nEnvironment=ETCD_DATA_DIR={ROOT}/var/lib/etcd2 ETCD_NAME=%m\n"
    f"ExecStart=/usr/bin/etcd2\n{_AGAIN}"
)
# Documents set up and restart these units, but in a lab they have nothing to do.
_IDLE: Final = """
    docker.service early-docker.service locksmithd.service sshd.service systemd-networkd.service
    systemd-timesyncd.service update-engine.service""".split()
# The units of CoreOS; a cloud-config adds settings and starts them.
BUILT_IN: Final = {
    **dict.fromkeys(("etcd.service", "etcd2.service"), _ETCD),  # the first guides use etcd.service
    **dict.fromkeys(_IDLE, "[Service]\nExecStart=/bin/sleep infinity\n"),
    "fleet.service": f"[Service]\nExecStart=/usr/bin/fleetd -unit-backend=process "
    f"-api-listen=unix://{f'{ROOT}/run' if ROOT else LAB}/fleet.sock\n{_AGAIN}",
    "flanneld.service": "[Service]\nEnvironmentFile=-/run/flannel/options.env\n"
    f"ExecStart=/usr/bin/flanneld\n{_AGAIN}",
    "confd.service": "[Service]\n"
    f"ExecStart=/usr/bin/confd -backend etcd -node http://127.0.0.1:2379 -watch\n{_AGAIN}",
}
if ROOT:  # flanneld must not change the network of the real machine
    BUILT_IN["flanneld.service"] = f"[Service]\nExecStart=/bin/sleep infinity\n{_AGAIN}"


def known_units() -> set[str]:
    found = set(BUILT_IN)
    for folder in filter(os.path.isdir, UNIT_DIRS):
        found |= {name for name in os.listdir(folder) if name.endswith(".service")}
    return {name for name in found if not names.split(name).is_template}


def unit_text(name: str) -> str | None:
    """The joined text of all files of a unit; None if there is none, "" if it is masked.

    Raises OSError.
    """
    unit = names.split(name)
    for own in filter(None, (name, unit.template)):
        for folder in UNIT_DIRS:
            path = f"{folder}/{own}"
            if os.path.islink(path) and os.readlink(path) == _MASKED:
                return ""
            if os.path.exists(path):
                return "\n".join((_read(path), *_drop_ins(own)))
        if own in BUILT_IN:
            return "\n".join((BUILT_IN[own], *_drop_ins(own)))
    return None


def find_unit(name: str) -> UnitFile | None:
    """A unit with its drop-ins; None if it does not exist or is masked.

    Raises UnitFileError or OSError.
    """
    text = unit_text(name)
    return unitfile.parse(_placed(text)) if text else None


def _placed(text: str) -> str:
    """Adapt the paths of programs for a host without a disk of its own."""
    if ROOT:
        text = re.sub(r"(?m)^(EnvironmentFile=-?)/", rf"\1{ROOT}/", text)
        text = text.replace(f"{BIN_DIR}/", f"{ROOT}{BIN_DIR}/")
    return text


def _drop_ins(name: str) -> list[str]:
    """The texts of all drop-ins, in the order of their names."""
    found: dict[str, str] = {}
    for folder in reversed(UNIT_DIRS):
        directory = f"{folder}/{name}.d"
        if os.path.isdir(directory):
            found |= {each: f"{directory}/{each}" for each in os.listdir(directory)}
    return [_read(found[each]) for each in sorted(found) if each.endswith(".conf")]


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="surrogateescape") as file:
        return file.read()
