"""The requests of a member that joins with `--join`."""

import asyncio
import itertools
import json
from urllib.parse import parse_qs

import pytest

from kvraft.client.http import basic_authorization
from kvraft.server.bootstrap import admission, limits
from kvraft.server.bootstrap.admission import ADMISSION_ATTEMPTS, ADMISSION_TIMEOUT_S
from kvraft.server.bootstrap.initial_state import open_member
from kvraft.server.bootstrap.peer_documents import CALLERS_PATH
from kvraft.server.bootstrap.running_cluster import JoinError
from tests.server.bootstrap.helpers import no_context, parsed
from tests.support.scripted import Scripted, http_response, sends
from tests.support.sockets import closed_url

CLUSTER = 0xC1
OWN_URL = closed_url()
PREVIOUS_MEMBER = {"id": 7, "name": "own", "peerURLs": [OWN_URL], "clientURLs": ["http://own:2"]}
"""This member's record from before it lost its disk."""
ADDED_ONLY = {"id": 7, "peerURLs": [OWN_URL]}
"""The record left by an earlier start that was interrupted."""

pytestmark = pytest.mark.asyncio


class FakeCluster(Scripted):
    """Both ports of a leader. `intercept` runs before each change, and may return a response."""

    def __init__(self, *others):
        super().__init__(sends(self.respond))
        self.others = others
        self.members = []
        self.intercept = lambda method: None
        self.has_leader = True
        self.cluster_id = "c1"  # as the client port reports it
        self.reserved_by = None  # the value of the key that reserves the name
        self.responses_to_drop = 0  # the number of changes to apply without responding
        self.documents = {
            "/version": {"etcdcluster": "2.3.0"},
            CALLERS_PATH: {"callers": [], "published": []},
        }

    async def listen(self):
        await super().listen()
        urls = {"peerURLs": [self.url], "clientURLs": [self.url]}
        self.members = [{"id": 5, "name": "leader", **urls}, *self.others]

    def respond(self, seen):
        if seen.target == "/members":
            return http_response(200, self.members, X_Etcd_Cluster_Id="c1")
        if seen.target == "/v2/members/leader":
            if not self.has_leader:
                return http_response(503, {"message": "During election"})
            return http_response(200, {**self.members[0], "id": "5"})
        if seen.target in self.documents:
            return http_response(200, self.documents[seen.target])
        if str(seen) == "GET /v2/members":
            listed = [{**one, "id": f"{one['id']:x}"} for one in self.members]
            return http_response(200, {"members": listed}, X_Etcd_Cluster_Id=self.cluster_id)
        if seen.method == "GET":
            return http_response(404)
        if seen.target.startswith("/v2/keys/"):
            return self.reserve(seen)
        if (error := self.intercept(seen.method)) is not None:
            return error
        reply = self.change(seen)
        if self.responses_to_drop:
            self.responses_to_drop -= 1
            return None
        return reply

    def reserve(self, seen):
        given = parse_qs(f"{seen.target.partition('?')[2]}&{seen.body.decode()}")
        if given.get("prevValue", [None]) != [self.reserved_by]:
            code = 101 if "prevValue" in given else 105
            return http_response(412, {"errorCode": code, "message": "no"})
        (self.reserved_by,) = given["value"]
        return http_response(
            200, {"action": "set", "node": {"key": "/k", "value": self.reserved_by}}
        )

    def change(self, seen):
        if seen.method == "DELETE":
            gone = int(seen.target.rpartition("/")[2], 16)
            self.members = [one for one in self.members if one["id"] != gone]
            return http_response(204)
        urls = json.loads(seen.body)["peerURLs"]
        if any(set(urls) & set(one["peerURLs"]) for one in self.members):
            return http_response(409, {"message": "etcdserver: peerURL exists"})
        new = 100 + len(self.seen)
        self.members.append({"id": new, "peerURLs": urls})
        return http_response(201, {"id": f"{new:x}", "peerURLs": urls})

    def changes(self):
        return [seen.method for seen in self.seen if seen.method in ("POST", "DELETE")]


def _settings(*join, flags=()):
    words = ["--name=own", f"--initial-advertise-peer-urls={OWN_URL}", f"--join={','.join(join)}"]
    return parsed(*words, *flags)


async def _admit(*join, flags=()):
    return await admission.admit(_settings(*join, flags=flags), no_context)


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(limits, "ADMISSION_PAUSE_S", 0)


@pytest.mark.parametrize(
    "before", [None, PREVIOUS_MEMBER, ADDED_ONLY], ids=["new", "lost", "half added"]
)
async def test_join_replaces_a_stale_record_of_the_member(before):
    async with FakeCluster(*([before] if before else [])) as cluster:
        joined = await _admit(cluster.url)
        leader, own = cluster.members
    assert own["peerURLs"] == [OWN_URL]
    assert joined.identity == (own["id"], CLUSTER)
    assert own["id"] != 7, "the cluster may rely on the old member's votes and log"
    assert [one.id for one in joined.members] == [leader["id"]]


@pytest.mark.parametrize("lost", [1, 2, 3])
async def test_a_lost_response_does_not_add_a_member_twice(lost):
    async with FakeCluster(PREVIOUS_MEMBER) as cluster:
        cluster.responses_to_drop = lost
        joined = await _admit(cluster.url)
        assert [one["id"] for one in cluster.members] == [5, joined.identity.member_id]


async def test_join_retries_while_other_members_are_joining(caplog):
    caplog.set_level("INFO")
    async with FakeCluster() as cluster:
        count = 2 * ADMISSION_ATTEMPTS
        errors = [http_response(500, {"message": "Internal Server Error"})] * count
        cluster.intercept = lambda _: errors.pop() if errors else None
        await _admit(cluster.url)
        assert cluster.changes() == ["POST"] * (count + 1)
    (line,) = [text for text in caplog.messages if "waiting to be added" in text]
    assert "Internal Server Error" in line


@pytest.fixture
def _one_attempt(monkeypatch):
    """Expire the admission timeout as soon as the first failure has been logged."""
    timeout, timers = asyncio.timeout, []

    def recording_timeout(limit_s):
        timer = timeout(limit_s)
        if limit_s == ADMISSION_TIMEOUT_S:
            timers.append(timer)
        return timer

    monkeypatch.setattr(asyncio, "timeout", recording_timeout)
    monkeypatch.setattr(admission._log, "info", lambda *_: timers[0].reschedule(0))


async def test_join_has_no_timeout_with_an_initial_cluster(monkeypatch):
    monkeypatch.setattr(admission, "ADMISSION_TIMEOUT_S", 0)
    flags = (f"--initial-cluster=own={OWN_URL}", "--initial-cluster-state=existing")
    async with FakeCluster() as cluster:
        assert (await _admit(cluster.url, flags=flags)).identity.cluster_id == CLUSTER


@pytest.mark.usefixtures("_one_attempt")
async def test_join_times_out_if_the_cluster_keeps_returning_500():
    async with FakeCluster() as cluster:
        cluster.intercept = lambda _: http_response(500, {"message": "Internal Server Error"})
        with pytest.raises(
            JoinError, match=r"cannot join the cluster within 60 s: .*Internal Server Error"
        ):
            await _admit(cluster.url)


@pytest.mark.usefixtures("_one_attempt")
async def test_a_cluster_without_a_leader_is_not_changed():
    async with FakeCluster(PREVIOUS_MEMBER) as cluster:
        cluster.has_leader = False
        with pytest.raises(JoinError, match="the cluster has no leader"):
            await _admit(cluster.url)
        assert not cluster.changes()


async def test_join_fails_if_a_running_member_has_the_same_name():
    async with FakeCluster() as cluster:
        cluster.members[0]["name"] = "own"
        with pytest.raises(JoinError, match=r"member 5 \(name own, .*choose another --name"):
            await _admit(cluster.url)
        assert not cluster.changes()


async def test_joining_an_etcd_cluster_fails_without_changing_it():
    async with FakeCluster() as cluster:
        del cluster.documents[CALLERS_PATH]
        with pytest.raises(JoinError, match="cannot be added to a cluster of etcd members"):
            await _admit(cluster.url)
        assert not cluster.changes()


@pytest.mark.parametrize("before", [ADDED_ONLY, PREVIOUS_MEMBER], ids=["registered", "lost"])
async def test_only_a_registered_member_joins_without_the_password(before):
    async with FakeCluster(before) as cluster:
        cluster.intercept = lambda _: http_response(401, {"message": "Insufficient credentials"})
        flags = [
            f"--initial-cluster=leader={cluster.url},own={OWN_URL}",
            "--initial-cluster-state=existing",
        ]
        if before is ADDED_ONLY:
            assert (await _admit(cluster.url, flags=flags)).identity.member_id == 7
        else:
            with pytest.raises(JoinError, match="Insufficient credentials"):
                await _admit(cluster.url, flags=flags)


async def test_the_password_comes_from_a_url_or_a_file(tmp_path):
    async with FakeCluster() as cluster:
        root = basic_authorization("root", "secret")

        def authorize(_):
            given = cluster.seen[-1].headers.get("authorization")
            return (
                None
                if given == root
                else http_response(401, {"message": "Insufficient credentials"})
            )

        cluster.intercept = authorize
        with pytest.raises(
            JoinError, match="Insufficient credentials: .* --join-password-file FILE"
        ):
            await _admit(cluster.url)
        assert (await _admit(f"http://root:secret@{cluster.host}")).identity.cluster_id == CLUSTER
        flags = [f"--join-password-file={tmp_path}/password"]
        with pytest.raises(JoinError, match="password: No such file"):
            await _admit(cluster.url, flags=flags)
        (tmp_path / "password").write_text("wrong\n")
        with pytest.raises(
            JoinError, match="the password is wrong, or the user does not have the root role"
        ):
            await _admit(cluster.url, flags=flags)
        (tmp_path / "password").write_text("secret\r\n", "utf-8-sig")
        for url in (cluster.url, f"http://root@{cluster.host}"):
            assert (await _admit(url, flags=flags)).identity.cluster_id == CLUSTER


async def test_join_waits_while_its_urls_belong_to_different_clusters():
    async with FakeCluster() as own, FakeCluster() as foreign:
        foreign.cluster_id = "f"
        settings = _settings(f"http://root:secret@{own.host}", foreign.url)
        reason = await admission.try_admit(settings, no_context)
        assert own.changes() == foreign.changes() == []
        assert f"{foreign.url} to f" in reason
        assert f"{own.url} to c1" in reason
        assert await admission.check_admission(settings, no_context) == reason
        assert not [seen for seen in foreign.seen if "authorization" in seen.headers]
        foreign.cut()
        await admission.admit(settings, no_context)
        assert own.changes() == ["POST"]


@pytest.mark.ci
async def test_join_uses_no_url_that_has_not_reported_its_cluster():
    async with FakeCluster() as own, FakeCluster() as frozen:
        frozen.act = sends(b"")
        await _admit(closed_url(), f"http://root:secret@{frozen.host}", own.url)
        assert len(frozen.seen) == 1
        assert own.seen[-1].headers["authorization"] == basic_authorization("root", "secret")


async def test_join_skips_the_members_own_client_url():
    """The same list may be given to all members."""
    async with FakeCluster() as cluster:
        await _admit("http://localhost:2379", cluster.url)
    with pytest.raises(JoinError, match="this member's own client URLs"):
        await _admit("http://localhost:2379")


async def test_restart_without_a_log_fetches_the_members_without_rejoining(tmp_path):
    """If the member was removed meanwhile, only its peers can report that."""
    async with FakeCluster() as cluster:
        settings = _settings(cluster.url)._replace(data_dir=str(tmp_path / "data"))
        first = await open_member(settings, no_context)
        first.storage.close()
        del cluster.members[1]
        again = await open_member(settings, no_context)
        again.storage.close()
        assert again.recovered.identity == first.recovered.identity
        assert [one.id for one in again.known_members] == [5, first.recovered.identity.member_id]
        assert cluster.changes() == ["POST"]


async def test_join_waits_until_the_first_member_is_up(monkeypatch):
    async with FakeCluster() as cluster:
        cluster.act = sends(None)
        # The member comes up once the failure has been logged.
        up = sends(cluster.respond)
        monkeypatch.setattr(admission._log, "info", lambda *_: setattr(cluster, "act", up))
        assert (await _admit(cluster.url)).identity.cluster_id == CLUSTER


@pytest.mark.ci
async def test_check_admission_reports_an_unreachable_cluster_without_raising():
    assert "connection refused" in await admission.check_admission(
        _settings(closed_url()), no_context
    )


async def test_join_succeeds_if_a_load_balancer_fails_every_other_request():
    async with FakeCluster(PREVIOUS_MEMBER) as cluster:
        turns = itertools.cycle((False, True))

        def balanced(seen):
            dead = seen.target.startswith("/v2/") and next(turns)
            return http_response(502) if dead else cluster.respond(seen)

        cluster.act = sends(balanced)
        joined = await _admit(cluster.url)
        assert [one["id"] for one in cluster.members] == [5, joined.identity.member_id]


async def test_the_url_may_have_the_path_of_a_reverse_proxy():
    async with FakeCluster() as cluster:
        cluster.act = sends(
            lambda seen: cluster.respond(seen._replace(target=seen.target.removeprefix("/etcd")))
        )
        assert (await _admit(f"{cluster.url}/etcd/")).identity.cluster_id == CLUSTER
        assert "POST /etcd/v2/members" in map(str, cluster.seen)


async def test_a_name_that_another_process_has_reserved_is_not_added():
    async with FakeCluster() as cluster:

        def other_starts(seen):
            reply = cluster.respond(seen)
            if "prevValue" in f"{seen.target}{seen.body}":
                cluster.members[0]["name"], cluster.reserved_by = "own", None
            return reply

        cluster.reserved_by, cluster.act = "http://elsewhere:2380", sends(other_starts)
        with pytest.raises(JoinError, match="choose another --name"):
            await _admit(cluster.url)
        assert not cluster.changes()


async def test_unexplained_rejection_of_an_addition_points_to_a_dead_member():
    async with FakeCluster() as cluster:
        cluster.intercept = lambda _: http_response(500, {"message": "Internal Server Error"})
        reason = await admission.try_admit(_settings(cluster.url), no_context)
    assert "Internal Server Error; see that member's log. If another member is down" in reason
