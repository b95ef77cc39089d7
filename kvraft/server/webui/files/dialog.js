// Modal dialogs. A dialog stays open, and keeps its input, until its action succeeds.

import { logIn } from "./api.js";
import { h } from "./dom.js";

/** The logged-in user: null before the first prompt, empty if the prompt was cancelled. */
export let user = null;
let loggingIn = null;

/**
 * Show a dialog. Resolves with the result of `act` on the field values, or null if the user cancels.
 * If `act` fails, the dialog shows the error. `act` may report progress, and returns null if it did nothing.
 */
export function ask(title, content, submit, { act = (given) => given, danger = false } = {}) {
  return new Promise((resolve) => {
    const said = h("p", { role: "alert" });
    const say = (text, kind = "") => {
      said.textContent = text;
      said.className = kind;
    };
    let doing = null;
    let answer = null;
    const begin = async (event) => {
      event.preventDefault();
      if (doing) return;
      say("");
      const given = Object.fromEntries(new FormData(form));
      doing = permitted(() => act(given, say));
      try {
        answer = await doing;
        if (answer !== null) dialog.close();
      } catch (error) {
        say(error.message, "bad");
      }
      doing = null;
    };
    const form = h(
      "form",
      { onsubmit: begin },
      h("h2", null, title),
      content,
      said,
      h(
        "p",
        { class: "buttons" },
        h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
        h("button", { type: "submit", class: danger ? "danger" : "main" }, submit),
      ),
    );
    const dialog = h("dialog", { "aria-label": title }, form);
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(doing ?? answer); // a running action continues without the dialog
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Run `act`. If permission is denied, prompt for a login and retry. */
export async function permitted(act) {
  try {
    return await act();
  } catch (error) {
    if (!error.needsLogin || (!error.isOutdated && (await login()) === null)) throw error;
    return act();
  }
}

/**
 * Prompts for credentials, once for any number of denied requests. Resolves with the
 * name, or null. Then dispatches a `login` event on the window.
 */
export function login() {
  loggingIn ??= ask(
    "Authentication required",
    [
      h("p", null, user ? `Permission denied for ${user}.` : "This cluster requires a user name and a password."),
      h("label", null, "User", h("input", { name: "user", required: true, autocomplete: "username" })),
      h("label", null, "Password", h("input", { name: "password", type: "password", autocomplete: "current-password" })),
    ],
    "Log in",
    { act: async (given) => (await logIn(given.user, given.password), given.user) },
  ).then((name) => {
    loggingIn = null;
    user = name ?? user ?? "";
    dispatchEvent(new Event("login"));
    return name;
  });
  return loggingIn;
}

/** A file that the user chooses; null if none. */
export function askFile() {
  return new Promise((resolve) => {
    const input = h("input", { type: "file", onchange: () => resolve(input.files[0]), oncancel: () => resolve(null) });
    input.click();
  });
}
