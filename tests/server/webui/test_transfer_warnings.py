"""An import, copy or rename says what it skips, and corrupts no name."""

import pytest

from kvraft_cli.mirror.export_file import ExportHeader, KeyRecord, encode
from tests.server.webui.conftest import (
    choose_action,
    choose_file,
    click,
    go_to,
    hold,
    preview,
    values,
)

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect


def test_an_import_names_the_keys_that_have_expired(page, tmp_path):
    records = [KeyRecord("/d", None, 5), KeyRecord("/d/a", "1"), KeyRecord("/e", "2")]
    path = tmp_path / "old.json"
    path.write_bytes(b"".join(encode(ExportHeader("/", (), 1, 1.0, "2.3.8", "x"), records)))
    go_to(page, "/")
    choose_file(page, path)
    preview(page)
    expect(page.get_by_role("dialog")).to_contain_text(
        "1 expired key and 1 expired directory will be skipped, such as /d."
    )


def test_a_rename_names_hidden_keys_and_shows_that_it_deletes(page, cluster):
    client = cluster.client()
    for key in ("/_app/a", "/_app/d/_b"):
        client.set(key, "1")
    go_to(page, "/_app/")
    choose_action(page, "Rename or copy")
    preview(page, "/new")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("1 hidden key will be skipped, such as /_app/d/_b.")
    with hold(page, "DELETE", "Write"):
        expect(dialog).to_contain_text("Deleting the originals: 0 of 3")
    expect(page.locator("#notice")).to_contain_text("2 directories not moved")


def test_a_rename_keeps_a_real_replacement_character_and_refuses_invalid_bytes(page, cluster):
    client = cluster.client()
    client.set("/good/\ufffd", "\ufffd \\ufffd")
    assert page.request.put(f"{cluster.urls[0]}/v2/keys/bad/%ff?value=1").ok
    go_to(page, "/bad/")
    choose_action(page, "Rename or copy")
    preview(page, "/new")
    expect(page.get_by_role("alert")).to_contain_text("its name or value is not UTF-8")
    click(page, "Cancel")
    page.get_by_role("gridcell").first.click()
    expect(page.locator("#details")).to_contain_text("A browser cannot open such a name.")
    go_to(page, "/good/")
    expect(page.locator("#chosen h1")).to_have_text("/good/")
    choose_action(page, "Rename or copy")
    preview(page, "/new")
    click(page, "Write")
    expect(page.locator("#notice")).to_have_text("1 key and 1 directory written.")
    assert values(client) == {"/bad/\ufffd": "1", "/new/\ufffd": "\ufffd \\ufffd"}
