// Questions to the user. A dialog stays, with what was typed, until what it asks for has been done.

import { logIn } from "./api.js";
import { h } from "./dom.js";

/** Who has logged in; null: nobody has been asked yet, empty: the user did not want to. */
export let user = null;
let loggingIn = null;

/**
 * Asks; resolves with what `act` makes of the values of the fields, or null if the user does not want to.
 * If `act` fails, the dialog says why. `act` may say how far it is, and null means that it did nothing.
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
      resolve(doing ?? answer); // what has begun goes on without the dialog
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Do it. If the user may not, ask for another one and try again. */
export async function permitted(act) {
  try {
    return await act();
  } catch (error) {
    if (!error.needsLogin || (!error.isOutdated && (await login()) === null)) throw error;
    return act();
  }
}

/**
 * Asks for a name and a password; once, however many requests have been refused. Resolves with the
 * name, or null. The window gets an event `login` then.
 */
export function login() {
  loggingIn ??= ask(
    "Who are you?",
    [
      h("p", null, user ? `${user} may not do that.` : "This cluster asks for a user with a password."),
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
