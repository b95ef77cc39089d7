"""The findings of `--validate`, with the messages of coreos-cloudinit."""

import re
from base64 import b64encode
from gzip import compress

import pytest

from kvraft.layers.cloudinit.main import validate

HEADER = "#cloud-config\n"


@pytest.mark.parametrize(
    ("text", "findings"),
    [
        ("hostname: node01\n", ""),
        ("hostname: 5\n", ""),
        ("coreos:\n  update:\n    reboot-strategy: off\n", ""),
        ("coreos: {etcd: {discovery: 'http://['}}\n", ""),
        ("hostname: [a]\n", '2: warning: incorrect type for "hostname" (want string)'),
        (
            "ssh_authorized_keys:\n  - [YOUR KEY]\n",
            '3: warning: incorrect type for "ssh_authorized_keys[0]" (want string)',
        ),
        ("coreos:\n  foo-bar: 1\n", '3: warning: unrecognized key "foo_bar"'),
        ("coreos:\n  units: {}\n", '3: warning: incorrect type for "units" (want []struct)'),
        ("coreos:\n  etcd2:\n    proxy: maybe\n", "4: error: invalid value maybe"),
        ("coreos:\n  units:\n  - command: launch\n", "4: error: invalid value launch"),
        (
            "coreos:\n  etcd2:\n    heartbeat-interval: often\n",
            '4: warning: incorrect type for "heartbeat_interval" (want int)',
        ),
        ("coreos:\n  etcd:\n    discovery: a\n", "4: warning: discovery URL is not valid"),
        (
            "write_files:\n- path: /a\n  encoding: base64\n  content: '!'\n",
            '5: error: content cannot be decoded as "base64"',
        ),
        (
            "write_files:\n- path: /readonly/a\n  permissions: 999\n",
            (
                "4: error: invalid value 999\n"
                "3: error: file cannot be written to a read-only filesystem"
            ),
        ),
        (
            "coreos:\n  write-files: []\n",
            (
                '3: warning: unrecognized key "write_files"\n'
                "3: info: write_files doesn't belong under coreos"
            ),
        ),
        ("coreos:\n  units:\n- name: a\n", "4: error: did not find expected key"),
        (
            "coreos:\n  units:\n  - name: a\n\t  command: start\n",
            "5: error: this line is indented with a tab; use spaces",
        ),
        (
            "write_files:\n- {path: /a, permissions: 0416}\n- {path: /a, permissions: 0640}\n",
            (
                "3: warning: permissions 0416 are r----xrw-: other users have more access than the "
                "owner"
            ),
        ),
        ('write_files:\n- path: "/a\\0"\n', "3: error: invalid value /a\0"),
        (
            " hostname: a\ncoreos: {}\n",
            (
                "3: error: the document has ended before this text; check the indentation and "
                "brackets above"
            ),
        ),
        ("hostname: a\n---\nhostname: b\n", "3: warning: only the first document is read"),
    ],
)
def test_findings_report_line_severity_and_message(text, findings):
    found = validate(HEADER + text, lambda path: path.startswith("/readonly/"))
    assert "\n".join(map(str, found)) == re.sub("(?m)^(?=.)", "line ", findings)


@pytest.mark.parametrize("text", ["", "#!/bin/sh\n", '{"ignition": {"version": "2.0.0"}}', HEADER])
def test_empty_script_and_minimal_documents_have_no_findings(text):
    assert validate(text) == []


@pytest.mark.parametrize("text", ["coreos: {}\n", " #cloud-config\n", "{}", '{"ignition": 1}'])
def test_missing_header_line_is_an_error(text):
    (finding,) = validate(text)
    assert str(finding) == 'line 1: error: must be "#cloud-config" or begin with "#!"'


@pytest.mark.ci
def test_oversized_documents_and_values_are_rejected(monkeypatch):
    monkeypatch.setattr("kvraft.layers.cloudinit.validator.MAX_CONTENT_BYTES", 4 << 20)
    values = "the document has more than 100000 values"
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 12)]
    packed = b64encode(compress(bytes(1 << 20))).decode()
    file = f"{{encoding: gz+b64, content: {packed}}}"
    for text, line, reason in (
        ("\n".join(lines), 6, values),
        (f"a: [{'a,' * 3_000_000}]", 2, values),
        (f"write_files: [&a {file}{', *a' * 4}]", 2, "all files together are larger than 4 MiB"),
        (f"coreos: {{etcd2: {{heartbeat_interval: {'9' * 5000}}}}}", 2, "incorrect type for"),
        (f"coreos: {{locksmith: {{window_length: {'9' * 50_000}}}}}", 2, "invalid value 999"),
    ):
        found = validate(HEADER + text)[0]
        assert (found.line, found.text[: len(reason)]) == (line, reason)
    assert validate('{"a": [' + "1," * 200_000 + "1]}")[0].text == values
