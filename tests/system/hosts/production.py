"""The cluster of the production guide: three members with TLS and auth, and an admin machine."""

from tests.system.hosts import systems
from tests.system.hosts.manual import on_each, paste

PAGE = "guide/production"
WEB_PASSWORD = "web-secret"
_SUDO_USER = """
apt install sudo
useradd -m op
cp -r .ssh ~op
chown -R op: ~op
echo 'op ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/op
rm .ssh/authorized_keys
"""


def set_up(network, release, *, sudo=False):
    """Boot four hosts, paste the guide, and return the members and the admin machine.

    The admin's shell session has loaded `admin.env`. With `sudo`, root cannot log in to a member.
    """
    *members, admin = hosts = network.boot(systems.server(), 4)
    release.copy_packages(*hosts)
    if sudo:
        on_each(members, admit_only_sudo_user)
        admin.write("/root/.ssh/config", "User op\n")
    for member in members:
        log_in(admin, member)
    on_each(
        hosts,
        lambda host: paste(host, release.block(PAGE, "rsync curl" if host is admin else "on each")),
    )
    paste(admin, release.block(PAGE, "init cluster infra0"))
    paste(admin, release.block(PAGE, "push.sh --start"))
    paste(admin, release.block(PAGE, "cluster-health"), repeat=True)
    paste(admin, release.block(PAGE, "--bootstrapped"))
    paste(admin, release.block(PAGE, "auth setup"))
    paste(admin, release.block(PAGE, "auth grant"), f"{WEB_PASSWORD}\n")
    return members, admin


def admit_only_sudo_user(host):
    host.do(_SUDO_USER)


def log_in(admin, member):
    """Accept the member's host key, so that SSH adds nothing to the output of later commands."""
    admin.do(f"ssh {member.address} true")


def wait_until_healthy(admin, count=3):
    paste(
        admin,
        f"kvraftctl cluster-health | grep -c '^member .* is healthy' | grep -x {count}",
        repeat=True,
    )
