"""Docker hosts on flannel's network, with one member on the first host, and probes for them."""

import json
import signal

from tests.system.hosts import systems
from tests.system.hosts.manual import on_each, paste

NETWORK = "10.5.0.0/16"
DROP_IN = "/etc/systemd/system/docker.service.d/flannel.conf"
SETTINGS = "/etc/kvraft/flanneld.env"
# The daemon repairs its rules every five seconds.
REPAIR_TIMEOUT_S = 60
_MEMBER = """
cat >>/etc/kvraft/kvraft.env <<END
ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
ETCD_ADVERTISE_CLIENT_URLS=http://10.0.0.1:2379
END
systemctl enable --now kvraft
"""
_DAEMON = f"""
sed -i s/127.0.0.1/10.0.0.1/ {SETTINGS}
echo FLANNELD_IP_MASQ=true >>{SETTINGS}
systemctl enable --now kvraft-flanneld
"""
# The server responds with the client's address. Of its three ports, 80 is not published.
_SERVE = """docker run -d --init --restart always --name web -v /www:/www {} busybox \
    sh -c 'for port in 80 81 82; do httpd -p 0.0.0.0:$port -h /www; done; exec sleep inf'"""
_PUBLISHED = "-p 8080:81 -p 127.0.0.1:8082:82"
IN_CONTAINER = "docker exec web"


def install(network, release, count=1, docker=26):
    """Boot hosts with both packages, the image `busybox`, and this version of Docker or a later."""

    def prepare(host):
        release.copy_packages(host)
        host.do("apt-get install ./kvraft*.deb; tar -C /srv/busybox -c . | docker import - busybox")
        host.write("/www/cgi-bin/client", "#!/bin/sh\necho\necho $REMOTE_ADDR\n", 0o755)
        if docker >= 28:
            host.do("systemctl stop docker; cp /srv/docker-new/* /usr/sbin")
        version = int(host.do("docker version -f '{{.Server.Version}}'").split(".")[0])
        assert (version >= 28) == (docker >= 28)

    hosts = network.boot(systems.docker(), count)
    on_each(hosts, prepare)
    return hosts


def move_dockerd(host):
    """Put the daemon where Docker's own packages have it."""
    host.do("mv /usr/sbin/dockerd /usr/bin")


def set_backend(host, backend):
    config = json.dumps({"Network": NETWORK, "Backend": {"Type": backend}})
    host.do(f"kvraftctl set /coreos.com/network/config '{config}'")


def start_flannel(hosts, backend="vxlan"):
    hosts[0].do(_MEMBER)
    set_backend(hosts[0], backend)
    on_each(hosts, lambda host: host.do(_DAEMON))


def drop_in(release):
    return release.file("flannel", "FLANNEL_SUBNET")


def restart_docker(host, text):
    """Restart Docker with this drop-in."""
    host.write(DROP_IN, text)
    paste(host, "systemctl daemon-reload && systemctl restart docker")


def wait_for_docker(host):
    """Wait until Docker runs on the host's subnet."""
    subnet = '. /run/flannel/subnet.env; ip address show docker0 | grep -F " $FLANNEL_SUBNET "'
    host.wait_for(f"systemctl is-active docker; {subnet}", REPAIR_TIMEOUT_S)


def serve(host, options=_PUBLISHED):
    host.do(_SERVE.format(options))


def overlay(network, release, count=2, docker=26, backend="vxlan"):
    """Boot hosts that each run the container `web` on flannel's network."""

    def start(host):
        move_dockerd(host)
        restart_docker(host, drop_in(release))
        serve(host)

    hosts = install(network, release, count, docker)
    start_flannel(hosts, backend)
    on_each(hosts, start)
    return hosts


def reboot(hosts):
    on_each(hosts, lambda host: host.shut_down())
    for host in hosts:
        host.boot()
    on_each(hosts, wait_for_docker)


def web(host):
    """The address of the host's container."""
    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    return host.wait_for(f"docker inspect -f '{template}' web | grep ^10").strip()


def _request(target, prefix):
    return f"{prefix} busybox timeout 2 wget -qO- {target}/cgi-bin/client"


def is_blocked(host, target, prefix=""):
    """Whether wget runs, but gets no connection. A dropped packet shows only as a timeout."""
    status, output = host.run(f"{_request(target, prefix)} || exit")
    return status == 128 + signal.SIGTERM or "can't connect" in output


def wait_for_response(host, target, prefix="", client=""):
    """Wait until the target responds, and sees this client's address if one is given."""
    pattern = f"-Fx {client}" if client else "."
    host.wait_for(f"{_request(target, prefix)} | grep {pattern}", REPAIR_TIMEOUT_S)


def assert_connected(hosts):
    """Each host and its container reach the other host's container, the container without NAT."""
    for host, other in (hosts, reversed(hosts)):
        wait_for_response(host, web(other), IN_CONTAINER, client=web(host))
        wait_for_response(host, web(other))


def route_through(machine, host):
    """Make a machine without flannel send the network's packets to this host."""
    machine.do(f"ip route replace {NETWORK} via {host.address}")


def assert_closed(machine, host, gateways, ports=(80, 82)):
    """A machine of the LAN reaches the host's published port, but no other through these hosts."""
    wait_for_response(machine, f"{host.address}:8080", client=machine.address)
    for gateway in gateways:
        route_through(machine, gateway)
        targets = [f"{web(host)}:{port}" for port in ports]
        assert all(on_each(targets, lambda target: is_blocked(machine, target))), gateway


def wait_for_repair(host):
    """Wait until the daemon has checked all of its rules: it restores one rule in two passes."""
    rule = f"FORWARD -s {NETWORK} -j ACCEPT"
    for _ in range(2):
        host.wait_for(f"iptables -D {rule}", REPAIR_TIMEOUT_S)
        host.wait_for(f"iptables -C {rule}", REPAIR_TIMEOUT_S)
