"""The gauge of certificate expiry."""

import datetime

from kvraft.server.bootstrap import certificates as loading
from kvraft.server.monitoring.certificate_expiry import certificate_metrics
from kvraft.server.webui import cluster
from tests.server.bootstrap.helpers import parsed
from tests.server.transport.authority import FAR, OUTDATED, Authority


def load(files):
    flags = f"--peer-cert-file={files.cert_file}", f"--peer-key-file={files.key_file}"
    return loading.Certificates(parsed(*flags, f"--peer-trusted-ca-file={files.trusted_ca_file}"))


def samples(certificates):
    return [sample for family in certificate_metrics(certificates) for sample in family.samples]


def test_there_is_no_gauge_without_tls():
    assert not list(certificate_metrics(loading.Certificates(parsed())))


def test_chain_and_bundle_are_reported_up_to_a_limit(tmp_path, monkeypatch):
    authority, other = Authority(tmp_path), Authority(tmp_path, "other")
    authority.file.write_bytes(authority.file.read_bytes() + other.file.read_bytes())
    authority.ca = authority.ca.create_child_ca()
    certificates = load(authority.issue("own"))
    found = samples(certificates)
    assert sorted(sample.labels["usage"] for sample in found) == ["ca", "ca", "chain", "own"]
    assert {sample.labels["side"] for sample in found} == {"peer"}
    monkeypatch.setattr(loading, "MAX_EXPIRIES", 2)
    assert samples(certificates) == found[:2]


def test_a_renewed_certificate_replaces_its_series(tmp_path):
    authority = Authority(tmp_path)
    certificates = load(authority.issue("own", not_after=FAR, common_name="old"))
    later = FAR + datetime.timedelta(days=1)
    authority.issue("own", not_after=later, common_name="renewed")
    certificates.peer.reload_if_changed()
    (own,) = [sample for sample in samples(certificates) if sample.labels["usage"] == "own"]
    assert (own.labels["common_name"], own.value) == ("renewed", later.timestamp())


def test_the_web_ui_gets_the_first_expiry(tmp_path):
    first = cluster._next_expiry(load(Authority(tmp_path).issue("own", **OUTDATED)))
    assert (first["side"], first["isCa"], first["secondsLeft"] < 0) == ("peer", False, True)
