// The editor's last step, which shows a change and then makes it.
//
// Invariant: nothing is written before the user has confirmed it beside the version that it
// replaces. If the key has changed meanwhile, the user sees the new version and must confirm again.

import { fromBase64 } from "./bytes.js";
import { comparisonView } from "./comparison.js";
import { contentIn, secretSwitch } from "./content.js";
import { h, update } from "./dom.js";
import { count, hexId, size } from "./format.js";
import { contentOf } from "./kubernetes.js";
import { failureFor } from "./shards.js";
import { bestView, valueView } from "./value.js";
import { button, caution, failure, keyText, note } from "./widgets.js";
import { UnknownOutcome, compareAndSwap } from "./writes.js";

/** @import { Content } from "./kubernetes.js" */

/** @typedef {{key: Bytes, base?: KeyValue, value?: Bytes}} Change A change without a value deletes. */

/**
 * What lasts from the opening of a dialog to its end.
 * @typedef {object} Edit
 * @property {HTMLElement} body
 * @property {() => void} back
 * @property {(key: Bytes) => void} done
 * @property {Int64} [lease] The key's, when the user began.
 * @property {boolean} [mayHaveWritten] An attempt has got no response.
 */

/** @param {Content | undefined} before @param {Content | undefined} after */
function valuesView(before, after) {
  const element = h("div", { class: "stack" });
  const isSecret = before?.isSecret || after?.isSecret;
  /** @param {boolean} isShown */
  const draw = (isShown) => {
    /** @param {string} label @param {Content} content */
    const side = (label, { value }) =>
      h(
        "div",
        { class: "stack" },
        h("h3", {}, `${label}, ${size(value.length)}`),
        isShown && valueView(label, value, { view: bestView(value) === "Hex" ? "Hex" : "Text" }),
      );
    update(
      element,
      isSecret && secretSwitch(isShown, () => draw(!isShown)),
      before && after && [h("h3", {}, "Changes"), comparisonView(before, after, isShown)],
      h(
        "div",
        { class: "sides" },
        before && side("Stored value", before),
        after && side("New value", after),
      ),
    );
  };
  draw(!isSecret);
  return element;
}

/** @param {Edit} edit @param {KeyValue | undefined} base */
function leaseText({ lease }, base) {
  if (base?.lease) {
    const isOther = lease !== base.lease;
    return isOther
      ? caution(`The key now has the lease ${hexId(base.lease)}, and keeps it.`)
      : note(`It keeps its lease ${hexId(base.lease)}.`);
  }
  if (!lease) return note("It has no lease, so it does not expire.");
  return caution(
    `The key has lost its lease ${hexId(lease)}. Without one, it stays until someone deletes it. If it is a lock's key, no other client gets that lock.`,
  );
}

/** @param {Edit} edit @param {Change} change @param {KeyValue | undefined} current */
function onConflict(edit, change, current) {
  const { key, base, value } = change;
  // The browser itself may have repeated a request whose response was lost.
  if (value === (current && fromBase64(current.value))) {
    const close = button("Close", () => edit.done(key), { class: "primary" });
    edit.body.replaceChildren(
      h("p", {}, keyText(key, 4096)),
      h(
        "p",
        { role: "alert" },
        current ? "This value is already stored." : "The key is already deleted.",
      ),
      h("div", { class: "row end" }, close),
    );
    return close.focus();
  }
  const event = !current
    ? "was deleted meanwhile"
    : base
      ? "was changed meanwhile"
      : "already exists";
  const conflict = edit.mayHaveWritten
    ? `The key ${event}. Your earlier attempt may have succeeded, but this one wrote nothing.`
    : `Nothing was written, because the key ${event}.`;
  confirm(edit, { ...change, base: current }, conflict);
}

/** @param {Edit} edit @param {Change} change @param {string} [conflict] Why the user is asked again. */
export function confirm(edit, change, conflict) {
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
      if (succeeded) edit.done(key);
      else onConflict(edit, change, current);
    } catch (error) {
      edit.mayHaveWritten ||= error instanceof UnknownOutcome;
      update(problem, (await failureFor(error, key))());
      isWriting = false;
    }
  };
  const isDeletion = value === undefined;
  const back = button(isDeletion ? "Cancel" : "Back", edit.back);
  const action = isDeletion ? "Delete" : !base ? "Create" : conflict ? "Overwrite" : "Save";
  const condition = base
    ? `only if it is still at revision ${count(base.mod_revision)}`
    : "only if it does not exist";
  edit.body.replaceChildren(
    h("p", {}, keyText(key, 4096)),
    problem,
    valuesView(base && contentIn(base), isDeletion ? undefined : contentOf(key, value)),
    h(
      "div",
      {},
      note(`The key is ${isDeletion ? "deleted" : "written"} ${condition}.`),
      !isDeletion && leaseText(edit, base),
    ),
    h(
      "div",
      { class: "row end" },
      back,
      button(action, write, { class: isDeletion || conflict ? "primary danger" : "primary" }),
    ),
  );
  // A key that is held down must not confirm.
  back.focus();
}
