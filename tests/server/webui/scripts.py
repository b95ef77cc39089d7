"""Reads and drives the page of the `browser` fixture with scripts, which work in any engine."""

from contextlib import suppress

from jepsen_like.cluster.members import wait_until

TIMEOUT_S = 60  # generous, for a busy machine
TEXTS = """
  const [rows, cells] = arguments;
  return [...document.querySelectorAll(rows)].map((row) =>
    [...row.querySelectorAll(cells)].map((cell) => cell.textContent));
"""
CLICK = """
  const button = [...document.querySelectorAll(arguments[0])]
    .find((each) => each.textContent === arguments[1]);
  button?.focus();
  button?.click();
  return Boolean(button);
"""
FILL = """
  const field = document.querySelector(arguments[0]);
  if (!field) return false;
  field.value = arguments[1];
  return field.dispatchEvent(new Event("input", { bubbles: true }));
"""


def show(browser, view):
    browser.run("location.hash = arguments[0]", view)


def rows(browser):
    return browser.run(TEXTS, "#table tbody tr", "td")


def texts(browser, selector):
    return browser.run(TEXTS, "body", selector)[0]


def agree(shown, expected):
    """Wait until both functions return the same."""
    with suppress(TimeoutError):
        wait_until("they agree", lambda: shown() == expected(), TIMEOUT_S, 0.1)
        return
    assert shown() == expected()


def shows(browser, selector, *wanted):
    """Wait until these are the texts of the selected elements."""
    agree(lambda: texts(browser, selector), lambda: list(wanted))


def holds(browser, expression):
    """Wait until a JavaScript expression is true."""
    wait_until(expression, lambda: browser.run(f"return Boolean({expression})"), TIMEOUT_S)


def press(browser, label, selector="button"):
    wait_until(label, lambda: browser.run(CLICK, selector, label), TIMEOUT_S)


def fill(browser, selector, text):
    wait_until(selector, lambda: browser.run(FILL, selector, text), TIMEOUT_S)
