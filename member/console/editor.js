// The dialogs that create, edit and delete a key.

import { fromBase64, fromEscaped, toEscaped } from "./bytes.js";
import { confirm } from "./confirmation.js";
import { contentIn, secretSwitch } from "./content.js";
import { openDialog } from "./dialog.js";
import { h, update } from "./dom.js";
import { draftOf } from "./draft.js";
import { whyUnwritable } from "./rights.js";
import { button, failure, field, keyText, textInput } from "./widgets.js";

/**
 * @param {string} title
 * @param {{key: Bytes, base?: KeyValue, check?: (key: Bytes) => Promise<string>}} subject `check`
 *   says why a key cannot be written.
 * @param {(key: Bytes) => void} onWritten
 */
function compose(title, { key, base, check }, onWritten) {
  const name = textInput({ class: "key", value: toEscaped(key), readonly: base !== undefined });
  const draft = draftOf(fromBase64(base?.value));
  const { body, close } = openDialog(
    title,
    () => name.value !== name.defaultValue || draft.isChanged(),
  );
  const problem = h("div");
  /** @type {import("./confirmation.js").Edit} */
  const edit = {
    body,
    lease: base?.lease,
    back: showDraft,
    done(written) {
      close();
      onWritten(written);
    },
  };
  const review = async () => {
    try {
      const change = { key: base ? key : fromEscaped(name.value), base, value: draft.read() };
      const obstacle = change.key === "" ? "A key cannot be empty." : await check?.(change.key);
      if (obstacle) throw new Error(obstacle);
      confirm(edit, change);
    } catch (error) {
      update(problem, failure(error));
    }
  };
  function showDraft() {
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
  if (!base || !contentIn(base).isSecret) return showDraft();
  const cancel = button("Cancel", close);
  body.append(
    h("p", {}, keyText(key, 4096)),
    secretSwitch(false, showDraft),
    h("div", { class: "row end" }, cancel),
  );
  cancel.focus();
}

/** @param {Bytes} prefix @param {OverviewResponse} overview @param {(key: Bytes) => void} onWritten */
export function createKey(prefix, overview, onWritten) {
  compose("New key", { key: prefix, check: (key) => whyUnwritable(overview, key) }, onWritten);
}

/** @param {Bytes} key @param {KeyValue} base @param {() => void} onWritten */
export function editKey(key, base, onWritten) {
  compose("Edit key", { key, base }, onWritten);
}

/** @param {Bytes} key @param {KeyValue} base @param {() => void} onWritten */
export function deleteKey(key, base, onWritten) {
  const { body, close } = openDialog("Delete key");
  const done = () => {
    close();
    onWritten();
  };
  confirm({ body, back: close, done }, { key, base });
}
