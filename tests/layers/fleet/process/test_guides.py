"""The units that the guides to fleet use, with stand-ins for the programs that they call."""

import pytest

from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.process.units import at_rest, logged, unit_in, wait_for_line

# One process for each container, whose number stands in a file of its name.
DOCKER = """#!/bin/sh
cd "${0%/*}"
case "$1" in
pull) echo "Status: Image is up to date for $2:latest" ;;
run) while [ "$1" != --name ]; do shift; done; echo $$ >"$2"; echo "$2 runs"; exec sleep 1000 ;;
*) [ -e "$2" ] || { echo "No such container: $2" >&2; exit 1; }
   [ "$1" = rm ] || kill "$(cat "$2")"; rm "$2" ;;
esac
"""
ETCDCTL = """#!/bin/sh
echo "$@"
"""
WEB = """[Unit]
Description=My Apache Frontend
After=docker.service
Requires=docker.service

[Service]
TimeoutStartSec=0
ExecStartPre=-/usr/bin/docker kill apache%i
ExecStartPre=-/usr/bin/docker rm apache%i
ExecStartPre=/usr/bin/docker pull coreos/apache
ExecStart=/usr/bin/docker run --rm --name apache%i -p ${COREOS_PUBLIC_IPV4}:%i:80 coreos/apache
ExecStop=/usr/bin/docker stop apache%i
"""
SIDEKICK = """[Unit]
Description=Announce Apache1
BindsTo=apache@%i.service
After=apache@%i.service

[Service]
ExecStart=/bin/sh -c "\\
  /usr/bin/etcdctl set /services/website/apache@%i '{ \\"machine\\": \\"%m\\" }' \\
  --ttl 60; sleep 45"
ExecStop=/usr/bin/etcdctl rm /services/website/apache@%i
"""


@pytest.fixture
def programs(tmp_path):
    directory = tmp_path / "bin"
    directory.mkdir()
    for name, text in (("docker", DOCKER), ("etcdctl", ETCDCTL)):
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)
    return directory


def unit(text, programs):
    return parse(text.replace("/usr/bin", str(programs)))


@pytest.mark.asyncio
async def test_a_web_server_and_its_sidekick(backend, tmp_path, programs):
    web, sidekick = "apache@1.service", "apache_discovery@1.service"
    await backend.load(web, unit(WEB, programs))
    await backend.load(sidekick, unit(SIDEKICK, programs))
    await backend.start(web)
    await backend.start(sidekick)
    await wait_for_line(backend, web, "apache1 runs")
    machine = '{ "machine": "0682a8f2b6f04ae5a1bbdc6ce4a49a65" }'
    await wait_for_line(backend, sidekick, f"set /services/website/apache@1 {machine} --ttl 60")
    text, code = await backend.status(web)
    assert text.startswith("● apache@1.service - My Apache Frontend\n")
    assert "(code=exited, status=1/FAILURE)" in text
    assert ": Started apache@1.service - My Apache Frontend.\n" in text
    assert code == 0

    await backend.stop(web)
    assert await at_rest(unit_in(tmp_path, web)) == "dead"
    assert (await backend.states([sidekick]))[sidekick].sub == "dead"
    assert not (programs / "apache1").exists()
    told = await logged(backend, sidekick)
    assert "rm /services/website/apache@1" in told
