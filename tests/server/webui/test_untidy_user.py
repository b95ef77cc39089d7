"""A user who double-clicks and cancels, beside a second writer, on a bad connection.

After each step, the store must have exactly the confirmed changes, and the page must show them.
"""

from base64 import b64decode
from contextlib import contextmanager
from itertools import count
from random import Random

import pytest

from tests.server.webui.conftest import (
    choose_action,
    choose_file,
    click,
    go_to,
    hold,
    lose_response,
    values,
    with_v3,
    write_export,
)
from tests.server.webui.demo import b64, call, put

pytestmark = pytest.mark.chromium
expect = pytest.importorskip("playwright.sync_api").expect

ROUNDS = 3  # each has every step once, in a random order
DIRECTORIES = ("/a", "/a/a", "/b", "/c")
NAMES = "xyz"


def is_quorum_read(request):
    return "quorum=true" in request.url or '"serializable":false' in (request.post_data or "")


class User:
    """The steps that both APIs have. `model` holds the values that the store must have."""

    link = ""

    def __init__(self, page, cluster, outage, rng, directory):
        self.page, self.outage, self.rng, self.directory = page, outage, rng, directory
        self.client, self.url = cluster.client(), cluster.urls[0]
        self.model = {}
        self.path = None
        self.texts = (f"value {number}" for number in count())
        self.dialog = page.get_by_role("dialog")

    def steps(self):
        return [
            self.create,
            self.edit,
            self.discard,
            self.restore,
            self.delete,
            self.delete_directory,
            self.right_click,
            self.disconnect,
        ]

    def maybe(self):
        return self.rng.random() < 0.5

    def write(self, key, value=None):
        """Write as the second client."""
        self.model[key] = value or next(self.texts)
        self.put(key, self.model[key])

    def below(self, prefix):
        return {key: value for key, value in sorted(self.model.items()) if key.startswith(prefix)}

    def open(self, path):
        self.path = path
        # The detour clears the last notice, even if the path stays the same.
        go_to(self.page, "")
        expect(self.page.locator("#browser")).to_be_hidden()
        go_to(self.page, self.link + path)
        expect(self.page.locator("#browser")).to_be_visible()
        self.check()
        return path

    def some_key(self):
        key = f"{self.rng.choice(DIRECTORIES)}/{self.rng.choice(NAMES)}"
        if key not in self.model:
            self.write(key)
        return key

    def open_directory(self):
        return self.open(self.some_key().rstrip(NAMES))

    def check(self):
        page = self.page
        expect(page.locator("dialog, .editor, #details .loading")).to_have_count(0)
        if self.path.endswith("/"):
            keys = self.below(self.path)
            wanted = [keys[key] for key in keys if "/" not in key.removeprefix(self.path)]
            expect(page.locator("#children code")).to_have_text(wanted)
        elif self.path in self.model:
            expect(page.locator("#value")).to_have_text(self.model[self.path])
        else:
            expect(page.locator("#details")).to_contain_text("This key does not exist.")
        expect(page.locator("#notice.bad")).to_be_hidden()
        assert self.stored() == self.model

    @contextmanager
    def pressing(self, name):
        """Double-click a button. The second click comes either before or after the block."""
        scope = self.dialog if self.dialog.count() else self.page
        scope.get_by_role("button", name=name, exact=True).first.click()
        is_quick = self.maybe()
        if is_quick:
            self.click_again()
        yield
        if not is_quick:
            self.click_again()

    def click_again(self):
        self.page.mouse.down(click_count=2)
        self.page.mouse.up(click_count=2)

    def finish(self, name):
        with self.pressing(name):
            self.check()

    def commit(self, name):
        if self.maybe():
            self.finish(name)
            return
        lose_response(self.page)
        # The page reads the key to learn the outcome, and the next step must not change it first.
        with self.page.expect_request_finished(is_quorum_read):
            self.finish(name)

    def type_value(self):
        text = next(self.texts)
        with self.pressing("Edit"):
            self.page.get_by_label("Value of").fill(text)
        return text

    def create(self):
        key = self.some_key()
        directory = self.open(key.rstrip(NAMES))
        with self.pressing("New key"):
            self.page.get_by_label("Name in").fill(key.removeprefix(directory))
        self.page.get_by_label("Value", exact=True).fill(text := next(self.texts))
        click(self.page, "Create")
        expect(self.dialog).to_contain_text("Key already exists")
        self.remove(key)
        if self.maybe():
            self.path, self.model[key] = key, text
            self.finish("Create")
        else:
            click(self.page, "Cancel")
            self.finish("Discard")

    def edit(self):
        key = self.open(self.some_key())
        text = self.type_value()
        if self.maybe():
            self.write(key)
            with self.pressing("Keep mine"):
                assert self.stored() == self.model
        self.model[key] = text
        self.commit("Save")

    def discard(self):
        self.open(self.some_key())
        text = self.type_value()
        self.page.keyboard.press("Escape")
        expect(self.dialog).to_contain_text("without saving")
        if self.maybe():
            self.finish("Leave")
            return
        with self.pressing("Cancel"):
            expect(self.page.get_by_label("Value of")).to_have_value(text)
        click(self.page, "Cancel")
        self.finish("Leave")

    def restore(self):
        key = self.open(self.some_key())
        earlier = self.model[key]
        self.write(key)
        self.check()
        self.page.get_by_text("Earlier values").click()
        self.model[key] = earlier
        self.commit("Restore")

    def delete(self):
        key = self.open(self.some_key())
        choose_action(self.page, "Delete")
        if self.maybe():
            self.write(key)
            click(self.page, "Delete")
            expect(self.dialog).to_contain_text(f"has changed the value to: {self.model[key]}")
            self.finish("Cancel")
        else:
            del self.model[key]
            self.commit("Delete")

    def delete_directory(self):
        directory = self.open_directory()
        choose_action(self.page, "Delete")
        expect(self.dialog).to_be_visible()
        if self.maybe():
            self.finish("Cancel")
            return
        for key in self.below(directory):
            del self.model[key]
        self.finish("Delete")

    def right_click(self):
        key = self.open(self.some_key())
        # A headless browser has no context menu, which would swallow the release of the button.
        self.page.locator("#value").hover()
        self.page.mouse.down(button="right")
        self.write(key)
        self.check()
        self.page.mouse.up(button="right")

    def disconnect(self):
        key = self.some_key()
        self.open(key if self.maybe() else key.rstrip(NAMES))
        with self.outage(silent=self.maybe()):
            self.rng.choice([self.write, self.remove])(key)
        self.check()
        self.write(key)


class V3User(User):
    link = "!v3:"

    def put(self, key, value):
        put(self.url, key, value)

    def remove(self, key):
        del self.model[key]
        call(self.url, "v3/kv/deleterange", key=b64(key))

    def stored(self):
        found = call(self.url, "v3/kv/range", key=b64("\0"), range_end=b64("\0")).get("kvs", [])
        return {b64decode(kv["key"]).decode(): b64decode(kv["value"]).decode() for kv in found}


class V2User(User):
    def put(self, key, value):
        self.client.set(key, value)

    def remove(self, key):
        del self.model[key]
        self.client.delete(key)

    def stored(self):
        return values(self.client)

    def steps(self):
        return [
            *super().steps(),
            self.rename,
            self.rename,
            self.copy,
            self.cancel,
            self.import_file,
        ]

    def preview(self, to):
        self.page.get_by_label("New path").fill(to)
        with self.pressing("Preview"):
            expect(self.dialog).to_contain_text("Write to")

    def transfer(self, keys, source, to, *, is_move=False):
        """Confirm a preview, perhaps after the second client has changed a destination."""
        places = {key: to + key.removeprefix(source) for key in sorted(keys, key=len)}
        contested = self.rng.choice(list(places))
        is_outside = places[contested] not in keys
        if is_outside and self.maybe():
            self.write(places[contested], keys[contested])
        self.preview(to)
        seen = dict(self.model)
        differs = any(seen.get(places[key], value) != value for key, value in keys.items())
        if replaces := differs and self.maybe():
            self.page.get_by_label("Replace").check()
        if is_outside and self.maybe():
            (self.remove if places[contested] in seen else self.write)(places[contested])

        def is_copied(key):
            return self.model.get(places[key]) == keys[key]

        for key, place in places.items():
            is_only_copy = is_move and place in keys and not is_copied(place)
            is_confirmed = replaces or place not in seen
            if is_confirmed and self.model.get(place) == seen.get(place) and not is_only_copy:
                self.model[place] = keys[key]
        for key in keys:
            if is_move and is_copied(key) and key not in places.values():
                del self.model[key]
        self.path = to
        with self.pressing("Write"):
            expect(self.page.locator("#notice")).to_contain_text("written")
        if is_move:
            assert set(keys.values()) <= set(self.stored().values())

    def rename(self, *, is_move=True):
        source = self.open_directory()
        choose_action(self.page, "Rename or copy")
        self.page.get_by_label("Keep the original").set_checked(not is_move)
        to = self.rng.choice([each for each in ("/", "/a/", "/b/") if each != source])
        self.transfer(self.below(source), source, to, is_move=is_move)

    def copy(self):
        self.rename(is_move=False)

    def import_file(self):
        to = self.open_directory()
        keys = {f"/file/{name}": next(self.texts) for name in NAMES}
        choose_file(self.page, write_export(self.directory / "keys.json", keys, "/file"))
        self.transfer(keys, "/file/", to)

    def cancel(self):
        """Cancel a rename while it creates the new directory."""
        self.open_directory()
        choose_action(self.page, "Rename or copy")
        self.preview("/cancelled")
        with hold(self.page, "PUT", "Write"):
            self.finish("Cancel")
        expect(self.page.locator("#notice")).to_contain_text("written")
        self.check()
        self.client.delete("/cancelled", recursive=True)


@pytest.mark.timeout(600)  # for a busy machine
@with_v3
def test_the_store_has_what_was_confirmed_and_the_page_shows_it(
    page, cluster, outage, seed, tmp_path
):
    rng = Random(seed)
    users = [kind(page, cluster, outage, rng, tmp_path) for kind in (V2User, V3User)]
    steps = [(user, step) for user in users for step in user.steps()]
    for _ in range(ROUNDS):
        for user, step in rng.sample(steps, len(steps)):
            print(type(user).__name__, step.__name__, user.model)
            step()
            user.check()
