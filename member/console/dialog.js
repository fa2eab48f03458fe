// The editor's modal dialog.
//
// Invariant: what the user has typed is lost only by a button that says so, or after a question.

import { h, update } from "./dom.js";
import { keyspace } from "./session.js";
import { button } from "./widgets.js";

/** @param {string} title @param {() => boolean} hasChanges */
export function openDialog(title, hasChanges = () => false) {
  const [question, body] = [h("div"), h("div", { class: "stack" })];
  const dialog = h(
    "dialog",
    { "aria-label": title },
    h("h2", {}, title, keyspace && ` in keyspace ${keyspace}`),
    h("div", { class: "stack" }, question, body),
  );
  const opened = new AbortController();
  const { signal } = opened;
  const close = () => {
    opened.abort();
    dialog.close();
    dialog.remove();
  };

  function ask() {
    if (question.hasChildNodes()) return;
    const focused = document.activeElement;
    const keep = button("Keep editing", () => {
      update(question);
      if (focused instanceof HTMLElement) focused.focus();
    });
    const choices = h("div", { class: "row" }, keep, button("Discard", close));
    question.append(
      h("div", { class: "caution row spread", role: "alert" }, "Discard your changes?", choices),
    );
    keep.focus();
  }

  dialog.addEventListener("cancel", (event) => {
    event.preventDefault();
    if (hasChanges()) ask();
    else close();
  });
  // A browser closes the dialog at the second Escape, whatever the page does.
  dialog.addEventListener("close", () => dialog.showModal(), { signal });
  // A logout removes the dialog, and must not be held up.
  addEventListener(
    "beforeunload",
    (event) => dialog.isConnected && hasChanges() && event.preventDefault(),
    { signal },
  );
  document.body.append(dialog);
  dialog.showModal();
  return { body, close };
}
