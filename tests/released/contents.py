"""The contents of a cluster, as clients of every version see it.

Uses nothing of kvraft, so that the program of an old version and the tests of today can share it.
"""

import base64
import http.client
import json
import urllib.parse

ROOT_PASSWORD = "correct horse"
HIDDEN = ("/_secret", "/dir/_hidden")
SHORT_TTL_KEY = "/soon"
"""A key that had an hour to live when the data was made."""


def request(url, method, path, form=None, document=None, token=""):
    """Send a request as root, or with a v3 token; returns the response's JSON, or None."""
    target = urllib.parse.urlsplit(url)
    credentials = base64.b64encode(f"root:{ROOT_PASSWORD}".encode()).decode()
    headers = {"Authorization": token or f"Basic {credentials}"}
    body = None
    if form is not None:
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        body = urllib.parse.urlencode(form)
    elif document is not None:
        headers["Content-Type"] = "application/json"
        body = json.dumps(document)
    connection = http.client.HTTPConnection(target.hostname, target.port, timeout=30)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        text = response.read()
    finally:
        connection.close()
    assert response.status < 300, f"{method} {path}: {response.status} {text!r}"
    return json.loads(text) if text else None


def contents(url):
    """Every key with its indices, directories, hidden keys that are known, users and roles."""
    listed = "?recursive=true&sorted=true&quorum=true"
    nodes = {}
    for path in ("/", *HIDDEN):
        _collect(request(url, "GET", f"/v2/keys{path}{listed}")["node"], nodes)
    return {
        "nodes": nodes,
        "users": request(url, "GET", "/v2/auth/users"),
        "roles": request(url, "GET", "/v2/auth/roles"),
        "auth": request(url, "GET", "/v2/auth/enable"),
    }


def _collect(node, found):
    children = node.pop("nodes", ())
    # the remaining TTL differs between any two responses
    node["ttl"] = "ttl" in node
    node.pop("expiration", None)
    path = node.pop("key", "/")
    if path != SHORT_TTL_KEY:
        found[path] = node
    for child in children:
        _collect(child, found)
