"""Runs the members of a directory of `kvraft init` on this machine."""

import re
import ssl
from contextlib import contextmanager

from jepsen_like.cluster.members import KVRAFT, Member, free_ports


class Configured(Member):
    """A member that has only the settings of its `kvraft.env`."""

    def arguments(self):
        return [*self.prefix, *self.command, "--data-dir", str(self.data_dir), *self.extra_flags]


def configure_members(site, hosts, directory):
    """Return unstarted members with free ports. `hosts` maps their names to distinct addresses."""
    context = ssl.create_default_context(cafile=site / "admin/ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain(site / "admin/client.pem", site / "admin/client.key")
    made = [
        Configured(KVRAFT, name, directory, tuple(free_ports(2)), host)
        for name, host in hosts.items()
    ]
    for member in made:
        text = (site / member.name / "kvraft.env").read_text()
        text = text.replace("/etc/kvraft", str(site / member.name))
        for other in made:
            for usual, port in zip((2379, 2380), other.ports, strict=True):
                # a free port may begin with 2380
                text = re.sub(rf"{re.escape(other.host)}:{usual}\b", f"{other.host}:{port}", text)
        member.environment = dict(re.findall(r"^(ETCD_\w+)=(.*)", text, re.MULTILINE))
        member.environment["ETCD_ELECTION_TIMEOUT"] = "3000"  # no elections on a busy machine
        member.client_url = member.environment["ETCD_ADVERTISE_CLIENT_URLS"]
        member.context = context
    return made


@contextmanager
def running_site(site, hosts, directory):
    made = configure_members(site, hosts, directory)
    for member in made:
        member.start()
    try:
        for member in made:
            member.wait_ready()
        yield made
    finally:
        for member in made:
            if member.process is not None:
                member.kill()
