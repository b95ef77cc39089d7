"""Sends requests to the v3 JSON gateway, and returns responses that two servers can agree on.

`v3.jsonl` has one request per line, with the response of etcd 3.4.23. They run in order on a new
server, so revisions are absolute. Most keys and values are words that happen to be valid base64.

    path, body     the request; a string is sent as it is, with `<N>` replaced by N letters
    lines          of a stream that stays open: the number of responses to read
    mask           fields whose values depend on the server, or on time
    response       etcd's status, then its messages
    ours, why      a deliberate difference

To record, add a line without a response, and run `python -m tests.system.conformance.replay_v3`.
"""


import http.client
import json
import re
import tempfile
from collections.abc import Collection, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster

KVRAFT_V3: Final = (*KVRAFT, "--enable-v3")
RECORDING: Final = Path(__file__).with_name("v3.jsonl")
_HEADER_IDS: Final = {"cluster_id", "member_id", "raft_term"}


def load_steps() -> list[dict[str, Any]]:
    return [json.loads(line) for line in RECORDING.read_text("utf-8").splitlines()]


def send(url: str, step: Mapping[str, Any]) -> list[Any]:
    body = step.get("body", "")
    if isinstance(body, str):
        body = re.sub(r"<(\d+)>", lambda size: "A" * int(size[1]), body)
    else:
        body = json.dumps(body)
    with closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=60)) as connection:
        connection.request(step.get("method", "POST"), step["path"], body.encode())
        with connection.getresponse() as response:
            if "lines" in step:
                lines = [response.readline() for _ in range(step["lines"])]
            else:
                lines = response.read().splitlines()
    if response.getheader("Content-Type") != "application/json":
        return [response.status]
    return [response.status, *(_masked(json.loads(line), step.get("mask", ())) for line in lines)]


def _masked(value: Any, mask: Collection[str]) -> Any:
    """A complete header becomes `@revision`, and an error's two equal texts become one."""
    if isinstance(value, list):
        return [_masked(item, mask) for item in value]
    if not isinstance(value, dict):
        return value
    if value.keys() >= _HEADER_IDS:
        return "@" + value.get("revision", "")
    if "message" in value and value.get("error") == value["message"]:
        value = {"code": value["code"], "both": value["message"]}
    return {name: "*" if name in mask else _masked(item, mask) for name, item in value.items()}


def record() -> None:
    with tempfile.TemporaryDirectory() as directory, Cluster(ETCD, 1, Path(directory)) as cluster:
        url = cluster.start().members[0].client_url
        steps = [step | {"response": send(url, step)} for step in load_steps()]
    RECORDING.write_text("".join(json.dumps(step, separators=(",", ":")) + "\n" for step in steps))


if __name__ == "__main__":
    record()
