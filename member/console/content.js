// Shows a stored value in the way that suits what it holds.
//
// Invariant: no byte of a Secret's data enters the document until the user asks for it.

import { fromBase64 } from "./bytes.js";
import { h } from "./dom.js";
import { MAGIC, contentOf, shownFields } from "./kubernetes.js";
import { objectSummary, treeViewer } from "./object.js";
import { SHOWN_BYTES, bestView, valueView } from "./value.js";
import { badge, button, choice, excerpt, keyText, note } from "./widgets.js";

/** @import { Content } from "./kubernetes.js" */
/** @typedef {import("./value.js").View | "Fields"} View */

/** @type {WeakMap<KeyValue, Content>} */
const contents = new WeakMap();

/** @param {KeyValue} kv */
export function contentIn(kv) {
  const content = contents.get(kv) ?? contentOf(fromBase64(kv.key), fromBase64(kv.value));
  contents.set(kv, content);
  return content;
}

/** A few words for a table's cell. @param {Content} content */
export function preview({ value, isSecret, encryption, kind }) {
  if (encryption) return badge("accent", "Encrypted");
  return isSecret ? badge("warning", "Secret") : excerpt(kind || value, 32);
}

/** @param {boolean} isRevealed @param {() => void} toggle */
export function secretSwitch(isRevealed, toggle) {
  return h(
    "div",
    { class: "caution row spread" },
    `This Secret's contents are ${isRevealed ? "shown" : "hidden"}.`,
    button(isRevealed ? "Hide Secret" : "Show Secret", toggle),
  );
}

/** @param {Content} content */
function explanation({ encryption, decode }) {
  if (encryption) {
    return h(
      "p",
      {},
      badge("accent", "Encrypted"),
      " Kubernetes encrypted this value with ",
      keyText(encryption.provider),
      encryption.provider.startsWith("kms:") ? " and the plugin " : " and the key ",
      keyText(encryption.keyName),
      ". Read it with kubectl.",
    );
  }
  const decoded = decode?.();
  return (
    decoded instanceof Error && note(`This Kubernetes object cannot be decoded. ${decoded.message}`)
  );
}

/** Returns a function that draws a value, and remembers the chosen view. @param {() => void} redraw */
export function contentViewer(redraw) {
  const treeView = treeViewer(redraw);
  /** @type {View | undefined} */
  let chosen;
  let bytesMax = SHOWN_BYTES;
  /** @param {View} view */
  const choose = (view) => {
    chosen = view;
    redraw();
  };
  const showMore = () => {
    bytesMax *= 4;
    redraw();
  };

  /** @param {Content} content @param {boolean} isRevealed @param {import("./dom.js").Child} actions */
  return (content, isRevealed, actions) => {
    const fields = shownFields(content, isRevealed);
    /** @type {View[]} */
    const views = content.value.startsWith(MAGIC) ? ["Text", "Hex"] : ["Text", "JSON", "Hex"];
    if (fields) views.unshift("Fields");
    const view = views.find((it) => it === chosen) ?? (fields ? "Fields" : bestView(content.value));
    const body = () => {
      if (view === "Fields") return fields && treeView(fields);
      if (content.isSecret && !isRevealed) return note("Show the Secret to see its bytes.");
      return valueView("Value", content.value, { view, bytesMax, showMore });
    };
    return [
      h("div", {}, fields ? objectSummary(fields) : explanation(content)),
      h("div", { class: "row spread" }, choice("View", views, view, choose), actions),
      h("div", {}, body()),
    ];
  };
}
