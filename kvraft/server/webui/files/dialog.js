// Modal dialogs. A dialog stays open, and keeps its input, until its action succeeds.

import { credentials, dropCredentials, userName } from "./api.js";
import { buttonRow, field, h, inOrder, submitOnCtrlEnter } from "./dom.js";
import * as v2 from "./v2.js";
import * as v3 from "./v3.js";

/** By API: whether the user has been prompted for credentials. */
export const wasPrompted = { v2: false, v3: false };
const pendingLogins = {};

/**
 * Show a dialog. Resolves with the result of `act` on the field values, or null if the user
 * cancels. If `act` fails, the dialog shows the error. `act` may report progress, gets a signal
 * for Cancel, and returns null if it did nothing.
 */
export function showDialog(
  title,
  content,
  submitLabel,
  { act = (fields) => fields, danger = false } = {},
) {
  return new Promise((resolve) => {
    const status = h("p", { role: "alert" });
    const report = (text, tone = "") => {
      status.textContent = text;
      status.className = tone;
    };
    const closed = new AbortController();
    let running = null;
    let result = null;
    // The action has taken the fields, so a later change to them would be lost.
    const lockFields = (isLocked) => {
      for (const input of form.querySelectorAll("input, textarea")) {
        input[input.type === "checkbox" ? "disabled" : "readOnly"] = isLocked;
      }
    };
    const submit = async (event) => {
      event.preventDefault();
      if (running) return;
      report("");
      const fields = Object.fromEntries(new FormData(form));
      lockFields(true);
      running = withLogin(() => (dialog.open ? act(fields, report, closed.signal) : null));
      try {
        result = await running;
        if (result !== null) dialog.close();
      } catch (error) {
        report(error.message, "bad");
      }
      running = null;
      lockFields(false);
    };
    const cancel = async (event) => {
      event.preventDefault();
      const isTyped = form.querySelector("textarea")?.value;
      if (!isTyped || (await confirmRisk("Discard this value?", null, "Discard"))) dialog.close();
    };
    const buttons = [
      h("button", { type: "button", onclick: cancel }, "Cancel"),
      h("button", { type: "submit", class: danger ? "primary danger" : "primary" }, submitLabel),
    ];
    const handlers = { onsubmit: submit, onkeydown: submitOnCtrlEnter };
    const form = h(
      "form",
      handlers,
      h("h2", null, inOrder(title)),
      content,
      status,
      buttonRow(buttons),
    );
    const dialog = h("dialog", { "aria-label": title, oncancel: cancel }, form);
    dialog.addEventListener("close", () => {
      closed.abort();
      dialog.remove();
      resolve(
        running?.then((late) => late && { text: "It was too late to cancel.", ...late }) ?? result,
      );
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Whether the user confirms a risky step. */
export const confirmRisk = async (title, text, label) =>
  (await showDialog(title, text && h("p", null, text), label, { danger: true })) !== null;

/** Run `act`. If permission is denied, prompt for a login and retry. */
export async function withLogin(act) {
  try {
    return await act();
  } catch (error) {
    if (!error.needsLogin || (!error.isOutdated && (await login(error.api, error.denial)) === null))
      throw error;
    return act();
  }
}

/**
 * Prompts for the credentials of an API, once for any number of denied requests. Resolves with
 * them, or null. Then dispatches a `login` event on the window.
 */
export function login(api, denial) {
  const current = credentials[api]?.name;
  const content = [
    h(
      "p",
      null,
      current
        ? `${denial ?? `Permission denied for ${current}`}.`
        : `The ${api} API of this cluster requires a user name and a password.`,
    ),
    field("User", "name", { required: true, autocomplete: "username" }),
    field("Password", "password", { type: "password", autocomplete: "current-password" }),
  ];
  const act = async (user) => {
    if (!(await { v2, v3 }[api].checkLogin(user))) throw new Error("Wrong user name or password.");
    if (user.name !== userName()) dropCredentials();
    credentials[api] = user;
    return user;
  };
  pendingLogins[api] ??= showDialog("Authentication required", content, "Log in", { act }).finally(
    () => {
      pendingLogins[api] = null;
      wasPrompted[api] = true;
      dispatchEvent(new Event("login"));
    },
  );
  return pendingLogins[api];
}

/** A file that the user chooses; null if none. */
export function chooseFile() {
  return new Promise((resolve) => {
    h("input", {
      type: "file",
      onchange: ({ target }) => resolve(target.files[0]),
      oncancel: () => resolve(null),
    }).click();
  });
}
