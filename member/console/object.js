// Shows a Kubernetes object: what it is, and its fields as a tree.

import { beginningOf } from "./bytes.js";
import { h } from "./dom.js";
import { count, plural } from "./format.js";
import { Hidden, at, childrenOf, leafText, stringAt } from "./tree.js";
import { chips, facts, keyText, link, note, visible } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Tree } from "./tree.js" */

const NAME_BYTES_MAX = 320;
const LEAF_BYTES = 512;
const STEP = { rows: 500, bytes: 64 << 10 };
const CLOSED_AT_FIRST = ["metadata", "managedFields", "volumes", "images"];

/** @param {Tree} tree */
export function objectSummary(tree) {
  const metadata = at(tree, "metadata");
  /** @param {Bytes} bytes */
  const text = (bytes) => keyText(bytes, NAME_BYTES_MAX);
  /** @param {string} label @param {Bytes} bytes @returns {[string, Child] | false} */
  const fact = (label, bytes) => bytes !== "" && [label, text(bytes)];
  const labels = childrenOf(at(metadata, "labels")).map(
    ([name, value]) => `${name}=${typeof value === "string" ? value : leafText(value)}`,
  );
  const owners = childrenOf(at(metadata, "ownerReferences")).map(
    ([, owner]) => `${stringAt(owner, "kind")}/${stringAt(owner, "name")}`,
  );
  return h(
    "div",
    { class: "object stack", role: "group", "aria-label": "Kubernetes object" },
    facts([
      fact("Kind", stringAt(tree, "kind")),
      fact("API version", stringAt(tree, "apiVersion")),
      fact("Namespace", stringAt(metadata, "namespace")),
      fact("Name", stringAt(metadata, "name")),
    ]),
    facts([
      ["Labels", chips("Labels", labels, text)],
      ["Owners", chips("Owners", owners, text)],
    ]),
  );
}

/** Returns a function that draws a tree, and remembers which parts are open. @param {() => void} redraw */
export function treeViewer(redraw) {
  /** @type {Set<string>} The paths of the parts that are not as they were at first. */
  const toggled = new Set();
  let steps = 1;
  /** What the present drawing may still add. */
  let left = { ...STEP, isCut: false };

  /** @param {Bytes} name @param {Tree} tree @param {string} path @returns {Child} */
  function row(name, tree, path) {
    const toggle = () => {
      if (!toggled.delete(path)) toggled.add(path);
      redraw();
    };
    const [label, children] = [keyText(name, NAME_BYTES_MAX), childrenOf(tree)];
    left.bytes -= Math.min(name.length, NAME_BYTES_MAX);
    if (children.length > 0) {
      const isOpen = CLOSED_AT_FIRST.includes(name) === toggled.has(path);
      const contents = plural(children.length, Array.isArray(tree) ? "item" : "field");
      return [
        link(label, toggle, { "aria-expanded": String(isOpen) }),
        isOpen ? list(children, path) : h("span", { class: "muted" }, ` ${contents}`),
      ];
    }
    const [text, isOpen] = [leafText(tree), toggled.has(path)];
    const part = beginningOf(text, isOpen ? Math.max(left.bytes, LEAF_BYTES) : LEAF_BYTES);
    left.bytes -= part.length;
    left.isCut ||= isOpen && part.length < text.length;
    const style = tree instanceof Hidden ? "muted" : part.includes("\n") && "lines";
    return [
      h("span", { class: "muted" }, label, ": "),
      h("bdi", { dir: "ltr", class: style }, visible(part, true)),
      text.length > LEAF_BYTES && [
        " ",
        link(isOpen ? "Show less" : `Show all ${count(text.length)} bytes`, toggle),
      ],
    ];
  }

  /** @param {[Bytes, Tree][]} children @param {string} path */
  function list(children, path) {
    const items = [];
    for (const [name, tree] of children) {
      left.isCut ||= left.rows-- <= 0 || left.bytes <= 0;
      if (left.isCut) break;
      items.push(h("li", {}, row(name, tree, `${path}\0${name.slice(0, NAME_BYTES_MAX)}`)));
    }
    return h("ul", {}, items);
  }

  const showMore = () => {
    steps *= 2;
    redraw();
  };
  return (/** @type {Tree} */ tree) => {
    left = { rows: STEP.rows * steps, bytes: STEP.bytes * steps, isCut: false };
    const fields = childrenOf(tree).filter(([name]) => name !== "apiVersion" && name !== "kind");
    return [
      h(
        "div",
        { class: "value tree", tabindex: 0, role: "group", "aria-label": "Fields" },
        list(fields, ""),
      ),
      left.isCut && note("Not all fields are shown. ", link("Show more", showMore)),
    ];
  };
}
