"""Discovery interoperates with etcd: its members, store and service, combined with kvraft's."""

import re
from contextlib import closing

import pytest

from jepsen_like.cluster.members import ETCD, FORM, KVRAFT
from tests.system.integration.conftest import StartCluster
from tests.system.integration.discovery import (
    REFERENCE_SERVICE,
    SERVICE,
    Lab,
    Service,
    same_cluster,
)
from tests.system.integration.support import (
    Connection,
)

pytestmark = pytest.mark.timeout(90)

REFERENCE = pytest.mark.refdiscovery
type Command = tuple[str, ...]


@pytest.fixture
def store(start_cluster: StartCluster, request: pytest.FixtureRequest) -> str:
    """The client URL of a single member of the kind that the test names."""
    return start_cluster(1, command=request.param).members[0].client_url


@pytest.mark.realetcd
@pytest.mark.parametrize(
    ("service", "store", "members"),
    [
        pytest.param(SERVICE, KVRAFT, ETCD, id="etcd members"),
        pytest.param(SERVICE, ETCD, KVRAFT, id="etcd store"),
        pytest.param(REFERENCE_SERVICE, ETCD, KVRAFT, id="kvraft members", marks=REFERENCE),
        pytest.param(REFERENCE_SERVICE, KVRAFT, ETCD, id="kvraft store", marks=REFERENCE),
    ],
    indirect=["store"],
)
def test_members_bootstrap_with_mixed_implementations(
    lab: Lab, service: Command, store: str, members: Command
) -> None:
    """The service, its store and the members can each come from either project."""
    url = lab.service("-e", store, command=service).new(2)
    same_cluster([lab.member(url, command=members) for _ in range(2)])


# In paths and responses, T stands for a token.
PATHS = """
    /new /new?size=5 /new?size=x /new?size=1.5 /new?size=%205 /new?size=+5 /new?size=&size=3
    /new?size=99999999999999999999 /new?size="a" /new?size=%00%ff /new?size=a%0ab /new?size=%c3%a9
    /new?size=;5 /new?size=%zz /health /robots.txt /robots.txt/ /metrics/ /new/ /New //new?size=x
    /a/../new?size=y /./new /new/.. /new/. /%2e%2e/new /%6eew?size=q /nope /T /T/ /T// /T/m
    /T/m/ /T/m/s /T/_config /T/_config/ /T/_config/size /T/_config/size/ /T/_config/x /t/T /T0
    /T?quorum=true /T?recursive=true&sorted=true /T/a%20b /T/a+b /T/a%2fb /T/%e4 /T/x?wait=maybe
    /T/x;y /T/a:b@c /T/<b> //<b> /a//<b>?x=<y>&z /v2/keys /version /%zz /T/.. /T/../new?size=z
""".split()
SIZES = ("size=5", "size=x", "size=1&size=x", "")
VALUES = ("value=1", "value=%zz", "ttl=x", "value=1&prevExist=false", "")
CASES = (
    *((method, path, None) for path in PATHS for method in ("GET", "POST", "PUT", "DELETE")),
    *((method, "/new?size=q", form) for form in SIZES for method in ("GET", "PATCH", "PUT")),
    *(("PUT", path, form) for form in VALUES for path in ("/T/k", "/T/k?prevExist=true")),
    *(("PUT", "/T", form) for form in ("value=1", "")),
)


def normalized_response(
    service: Service, token: str, method: str, path: str, form: str | None
) -> tuple[str, ...]:
    """A response, without the parts that differ between stores."""
    with closing(Connection(service.url)) as connection:
        target = path.replace("/T", f"/{token}")
        status, headers, content = connection.exchange(method, target, form, FORM)
    body = content.decode("latin-1").replace(token, "T").replace(service.url, "URL")
    body = re.sub(r"[0-9a-f]{32}", "TOKEN", body)
    body = re.sub(r'ndex":[0-9]+', 'ndex":N', body)
    kind = headers.get("Content-Type", "") if body else ""
    where = headers.get("Location", "").replace(token, "T")
    return str(status), kind, where, body


@REFERENCE
@pytest.mark.realetcd
@pytest.mark.parametrize("store", [ETCD], indirect=True, ids=["etcd"])
def test_responses_match_the_reference_service(lab: Lab, store: str) -> None:
    theirs = lab.service("-e", store, command=REFERENCE_SERVICE)
    ours = lab.service("--new-per-minute", "0", "--embedded", str(lab.directory / "ours"))
    tokens = {service: service.new(3)[-32:] for service in (theirs, ours)}
    different = {
        case: (reference, own)
        for case in CASES
        if (reference := normalized_response(theirs, tokens[theirs], *case))
        != (own := normalized_response(ours, tokens[ours], *case))
    }
    # etcd uses the first of two conflicting conditions, and kvraft rejects them.
    reference, own = different.pop(("PUT", "/T/k?prevExist=true", "value=1&prevExist=false"))
    assert (reference[0], own[0]) == ("412", "400")
    assert different == {}
