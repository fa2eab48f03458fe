// The dialogs that create, edit and delete a key.
//
// Invariant: nothing is written before the user has confirmed it beside the version that it
// replaces. If the key has changed meanwhile, the user sees the new version and must confirm again.

import { fromBase64, fromEscaped, toEscaped } from "./bytes.js";
import { contentIn, secretSwitch } from "./content.js";
import { h, update } from "./dom.js";
import { draftOf } from "./draft.js";
import { count, hexId, size } from "./format.js";
import { contentOf } from "./kubernetes.js";
import { keyspace } from "./session.js";
import { bestView, valueView } from "./value.js";
import { button, failure, field, keyText, note, textInput } from "./widgets.js";
import { compareAndSwap } from "./writes.js";

/** @typedef {{key: Bytes, base?: KeyValue, value?: Bytes}} Change A change without a value deletes. */

/** @param {string} title */
function openDialog(title) {
  const body = h("div", { class: "stack" });
  const dialog = h(
    "dialog",
    { "aria-label": title },
    h("h2", {}, title, keyspace && ` in keyspace ${keyspace}`),
    body,
  );
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return { body, close: () => dialog.close() };
}

/** @param {string} label @param {import("./kubernetes.js").Content} content */
function side(label, { value, isSecret }) {
  const element = h("div", { class: "stack" });
  /** @param {boolean} isShown */
  const draw = (isShown) =>
    update(
      element,
      h("h3", {}, `${label}, ${size(value.length)}`),
      isSecret && secretSwitch(isShown, () => draw(!isShown)),
      isShown && valueView(label, value, { view: bestView(value) === "Hex" ? "Hex" : "Text" }),
    );
  draw(!isSecret);
  return element;
}

/**
 * @param {HTMLElement} body @param {Change} change
 * @param {{back: () => void, done: () => void}} exits
 * @param {string} [conflict] Why the user is asked again.
 */
function confirm(body, change, exits, conflict) {
  const { key, base, value } = change;
  const problem = h("div", {}, conflict && failure(conflict));
  let isWriting = false;
  /** @param {MouseEvent} click */
  const write = async (click) => {
    // The second half of a double click was meant for the button that was here before.
    if (isWriting || click.detail > 1) return;
    isWriting = true;
    update(problem, note("Writing…"));
    try {
      const { succeeded, current } = await compareAndSwap(key, base, value);
      if (succeeded) return exits.done();
      const event = !current
        ? "was deleted meanwhile"
        : base
          ? "was changed meanwhile"
          : "already exists";
      confirm(
        body,
        { ...change, base: current },
        exits,
        `Nothing was written, because the key ${event}.`,
      );
    } catch (error) {
      update(problem, failure(error));
      isWriting = false;
    }
  };
  const isDeletion = value === undefined;
  const back = button(isDeletion ? "Cancel" : "Back", exits.back);
  const action = isDeletion ? "Delete" : !base ? "Create" : conflict ? "Overwrite" : "Save";
  const condition = base
    ? `only if it is still at revision ${count(base.mod_revision)}`
    : "only if it does not exist";
  const isPossible = !isDeletion || base !== undefined;
  body.replaceChildren(
    h("p", {}, keyText(key, 4096)),
    problem,
    h(
      "div",
      { class: "sides" },
      base && side("Stored value", contentIn(base)),
      !isDeletion && side("New value", contentOf(key, value)),
    ),
    note(
      isPossible && `The key is ${isDeletion ? "deleted" : "written"} ${condition}.`,
      !isDeletion && base?.lease && ` It keeps its lease ${hexId(base.lease)}.`,
    ),
    h(
      "div",
      { class: "row end" },
      back,
      isPossible &&
        button(action, write, { class: isDeletion || conflict ? "primary danger" : "primary" }),
    ),
  );
  // A key that is held down must not confirm.
  back.focus();
}

/** @param {string} title @param {Bytes} key @param {KeyValue | undefined} base @param {(key: Bytes) => void} onWritten */
function compose(title, key, base, onWritten) {
  const { body, close } = openDialog(title);
  const name = textInput({ class: "key", value: toEscaped(key), readonly: base !== undefined });
  const draft = draftOf(fromBase64(base?.value));
  const problem = h("div");
  const review = () => {
    try {
      const change = { key: base ? key : fromEscaped(name.value), base, value: draft.read() };
      if (change.key === "") throw new Error("A key cannot be empty.");
      const done = () => {
        close();
        onWritten(change.key);
      };
      confirm(body, change, { back: edit, done });
    } catch (error) {
      update(problem, failure(error));
    }
  };
  function edit() {
    update(problem);
    body.replaceChildren(
      field("Key", name),
      draft.element,
      problem,
      h(
        "div",
        { class: "row end" },
        button("Cancel", close),
        button("Review", review, { class: "primary" }),
      ),
    );
    (base ? draft.area : name).focus();
  }
  if (!base || !contentIn(base).isSecret) return edit();
  const cancel = button("Cancel", close);
  body.append(
    h("p", {}, keyText(key, 4096)),
    secretSwitch(false, edit),
    h("div", { class: "row end" }, cancel),
  );
  cancel.focus();
}

/** @param {Bytes} prefix @param {(key: Bytes) => void} onWritten */
export function createKey(prefix, onWritten) {
  compose("New key", prefix, undefined, onWritten);
}

/** @param {Bytes} key @param {KeyValue} base @param {() => void} onWritten */
export function editKey(key, base, onWritten) {
  compose("Edit key", key, base, onWritten);
}

/** @param {Bytes} key @param {KeyValue} base @param {() => void} onWritten */
export function deleteKey(key, base, onWritten) {
  const { body, close } = openDialog("Delete key");
  const done = () => {
    close();
    onWritten();
  };
  confirm(body, { key, base }, { back: close, done });
}
