"""Sets up hosts as guide/coreos-hosts.md does, under either set of names."""

from typing import NamedTuple

from tests.system.hosts import systems
from tests.system.hosts.manual import on_each, paste

PAGE = "guide/coreos-hosts"
INSTALL_BOTH = "apt install --reinstall ./kvraft*.deb"


class Names(NamedTuple):
    member: str
    flannel: str
    fleet: str
    confd: str


KVRAFT = Names("kvraft", "kvraft-flanneld", "kvraft-fleetd", "kvraft-confd")
COREOS = Names("etcd2", "flanneld", "fleet", "confd")


def lone_host(network, packages):
    """A host with both packages of this release."""
    [host] = network.boot(systems.docker())
    install(host, packages)
    return host


def install(host, packages):
    packages.copy_packages(host)
    host.do(INSTALL_BOTH)


def state(host, *units):
    return host.systemctl("is-active", *units).split()


def paste_with_own_address(host, block):
    paste(host, "\n".join(block.text).replace("10.0.0.1", host.address))


def apply_at_every_boot(host, release):
    paste_with_own_address(host, release.block("cloud-config", "enable --now kvraft-cloudinit"))


def prepare(network, release, packages):
    """Boot three hosts, install kvraft from `packages`, and return the hosts and a token."""
    hosts = network.boot(systems.docker(), 3)
    packages.copy_packages(*hosts)

    def install_kvraft(host):
        paste(host, release.block(PAGE, "docker.io"))
        host.do("tar -C /srv/busybox -c . | docker import - busybox")

    on_each(hosts, install_kvraft)
    return hosts, paste(hosts[0], release.block(PAGE, "new?size=3")).strip()


def _sample(release, text, token):
    return release.file(PAGE, text).replace("http://10.0.0.1:8087/TOKEN", token)


def _save_drop_in(host, release, names):
    drop_in = release.file("flannel", "FLANNEL_SUBNET").replace(KVRAFT.flannel, names.flannel)
    host.write(release.span(PAGE, "docker.service.d"), drop_in)


def start_with_files(host, release, token):
    settings = _sample(release, "ETCD_DISCOVERY", token)
    settings = settings.replace("10.0.0.2", host.address).replace("=h2", f"={host.name}")
    host.write(release.span(PAGE, "kvraft.env"), settings, 0o640)
    _save_drop_in(host, release, KVRAFT)
    paste(host, release.block(PAGE, "FLEET_METADATA"))


def save_cloud_config(host, release, token):
    paste(host, release.block(PAGE, "kvraft-coreos-names"))
    _save_drop_in(host, release, COREOS)
    host.write("cloud-config.yml", _sample(release, "#cloud-config", token))


def start_services(hosts, release, token, names):
    """One host after another, like a reader: no step may wait for the next host."""
    for host in hosts:
        if names == KVRAFT:
            start_with_files(host, release, token)
        else:
            save_cloud_config(host, release, token)
            apply_at_every_boot(host, release)


def start_application(first, release, names):
    """Start the web servers, their sidekicks, and nginx with confd."""
    paste(first, release.block(PAGE, "list-machines"), repeat=True)
    first.write("web@.service", release.file(PAGE, "httpd"))
    first.write("announce@.service", release.file(PAGE, "BindsTo"))
    paste(first, release.block(PAGE, "start web@1"))
    paste(first, release.block(PAGE, "wget"), repeat=True)
    paste(first, release.block(PAGE, "apt install nginx"))
    first.write(release.span(PAGE, "nginx.tmpl"), release.file(PAGE, "upstream"))
    first.write(release.span(PAGE, "nginx.toml"), release.file(PAGE, "check_cmd"))
    paste(first, release.span(PAGE, f"enable --now {names.confd}"))
    wait_until_balanced(first, release)


def wait_until_balanced(first, release):
    paste(first, release.block(PAGE, "| sort"), repeat=True)
