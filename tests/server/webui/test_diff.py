"""Applying the diff that the page shows must turn the earlier value into the current one."""

import random
import re
import shutil

import pytest

from tests.server.webui.conftest import click, go_to, with_v3
from tests.server.webui.demo import put
from tests.server.webui.webdriver import firefox

expect = pytest.importorskip("playwright.sync_api").expect
ROWS = (
    "[...document.querySelector('.diff').children].map((row) => [row.localName, row.textContent])"
)


def random_pairs(seed):
    """Earlier and current values, as lines. Few distinct lines make an alignment ambiguous."""
    rng = random.Random(seed)
    words = ["", " ", "}", "é 日本", "a\r", "… 3 unchanged lines", "<del>", "\ufffd"]

    def lines(amount):
        return [rng.choice([*words, f"line {rng.random()}"]) for _ in range(amount)]

    for size in (1, 10, 300, 5000):
        before = ["first", *lines(size)]
        after = list(before)
        for _ in range(rng.randrange(1, 8)):
            at = rng.randrange(len(after) + 1)
            after[at : at + rng.choice([0, 1, 30])] = lines(rng.choice([0, 1, 30]))
        yield before, ["changed", *after, "last"][: rng.choice([-1, None])]
    yield ["x" * 79_000 + "a"], ["x" * 79_000 + "b"]


def apply(rows, before):
    rest, after = before[::-1], []
    for tag, text in rows:
        if tag == "small":
            omitted = int(re.sub(r"\D", "", text))
            after += [rest.pop() for _ in range(omitted)]
        elif tag != "ins":
            assert rest.pop() == text
        if tag in ("ins", "span"):
            after.append(text)
    assert not rest, "the diff does not account for all lines"
    return after


def compare(cluster, seed, read_diff):
    for number, (before, after) in enumerate(random_pairs(seed)):
        is_v3 = (number + seed) % 2
        for value in ("\n".join(before), "\n".join(after)):
            if is_v3:
                put(cluster.urls[0], f"/{number}", value)
            else:
                cluster.shared_client.set(f"/{number}", value)
        rows = read_diff(f"{'!v3:' * is_v3}/{number}", f"/{number}")
        assert apply(rows, before) == after


@pytest.mark.chromium
@with_v3
def test_applying_a_diff_gives_the_current_value(page, cluster, seed):
    def read_diff(fragment, key):
        go_to(page, fragment)
        expect(page.locator("#chosen h1")).to_contain_text(key)
        page.get_by_text("Earlier values (1)").click()
        click(page, "Diff")
        page.wait_for_selector(".diff")
        return page.evaluate(ROWS)

    compare(cluster, seed, read_diff)


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.skipif(not shutil.which("firefox-esr"), reason="needs Debian's firefox-esr")
@with_v3
def test_applying_a_diff_in_firefox_gives_the_current_value(cluster, seed, tmp_path):
    def read_diff(fragment, key):
        browser.visit(f"{cluster.urls[0]}/ui/#{fragment}")
        browser.wait_for(f"//h1[contains(., '{key}')]")
        browser.click("//summary[.='Earlier values (1)']")
        browser.click("//button[.='Diff']")
        browser.wait_for("//*[contains(@class, 'diff')]")
        return browser.run(f"return {ROWS}")

    with firefox(tmp_path) as browser:
        compare(cluster, seed, read_diff)


@pytest.mark.chromium
def test_a_diff_is_shortest_or_says_why_it_has_no_lines(page, seed):
    script = """async (pairs) => {
      const { diff } = await import("/ui/diff.js");
      return pairs.map(([a, b]) => diff({ value: a }, { value: b })).map((element) =>
        element.children.length
          ? [...element.children].map((row) => [row.localName, row.textContent])
          : element.textContent);
    }"""
    rng = random.Random(seed)
    texts = [rng.choices("abc", k=rng.randrange(1, 12)) for _ in range(400)]
    pairs = [(a, b) for a, b in zip(texts[::2], texts[1::2], strict=True) if a != b]
    results = page.evaluate(script, [["\n".join(a), "\n".join(b)] for a, b in pairs])
    for (a, b), rows in zip(pairs, results, strict=True):
        assert apply(rows, a) == b
        assert sum(tag == "del" for tag, _ in rows) == len(a) - common_length(a, b)
    assert page.evaluate(script, [["a", "a"], ["a\n" * 600, "b\n" * 600], ["[1]", "[ 1]"]]) == [
        "The values are equal.",
        "The difference is too large to show.",
        [["del", "[1]"], ["ins", "[ 1]"]],
    ]


def common_length(a, b):
    """The length of the longest common subsequence."""
    row = [0] * (len(b) + 1)
    for item in a:
        above, row = row, [0]
        for at, other in enumerate(b):
            row.append(above[at] + 1 if item == other else max(above[at + 1], row[at]))
    return row[-1]
