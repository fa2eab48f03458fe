// The small parts that the pages share.

import { beginningOf, boundaryAt, fromText, toRuns } from "./bytes.js";
import { h, svg } from "./dom.js";
import { count, plural } from "./format.js";
import { go, urlOf } from "./place.js";
import { keyspace } from "./session.js";

/** @import { Attributes, Child, Children } from "./dom.js" */

const CHIPS_MAX = 50;

/** Bytes as text, with marked escapes for whatever would not be visible. @param {Bytes} bytes */
export function visible(bytes, isMultiline = false) {
  return toRuns(bytes, isMultiline).map(({ text, isEscape }) => {
    if (isEscape) return h("span", { class: "escape" }, text);
    return isMultiline ? text : text.replaceAll("\\", "\\\\");
  });
}

/** @param {Children} children */
function keyStyled(...children) {
  return h("bdi", { class: "key", dir: "ltr" }, children);
}

/** Eight hex digits, by the hash FNV-1a. @param {Bytes} bytes */
function checksum(bytes) {
  let hash = 0x811c9dc5;
  for (let index = 0; index < bytes.length; index++)
    hash = Math.imul(hash ^ bytes.charCodeAt(index), 0x01000193);
  return (hash >>> 0).toString(16).padStart(8, "0");
}

/**
 * A key or a prefix, in the notation that the inputs accept. The middle of a long one is replaced by
 * its size and checksum, so that different keys look different.
 * @param {Bytes} bytes
 */
export function keyText(bytes, bytesMax = 200) {
  if (bytes.length <= bytesMax) return keyStyled(visible(bytes));
  const kept = Math.floor(bytesMax * 0.4);
  const [start, end] = [kept, bytes.length - kept].map((index) => boundaryAt(bytes, index));
  const middle = `…${plural(end - start, "byte")} #${checksum(bytes.slice(start, end))}…`;
  return keyStyled(
    visible(bytes.slice(0, start)),
    h("span", { class: "escape" }, middle),
    visible(bytes.slice(end)),
  );
}

/** The beginning of some bytes. @param {Bytes} bytes @param {number} bytesMax */
export function excerpt(bytes, bytesMax) {
  const rest = bytes.length > bytesMax && h("span", { class: "escape" }, "…");
  return keyStyled(visible(beginningOf(bytes, bytesMax)), rest);
}

/** A name or a message from the cluster. @param {string | undefined} text */
export function nameText(text) {
  return h("bdi", { dir: "ltr" }, visible(fromText(text ?? "")));
}

/** @param {Child} label @param {(event: MouseEvent) => void} onclick @param {Attributes} attributes */
export function button(label, onclick, attributes = {}) {
  return h("button", { type: "button", onclick, ...attributes }, label);
}

/** A button that looks like a link. @param {Child} label @param {() => void} onclick @param {Attributes} attributes */
export function link(label, onclick, attributes = {}) {
  return button(label, onclick, { class: "link", ...attributes });
}

/**
 * A link to a key, which can be copied or opened in another tab.
 * @param {Child} label @param {() => import("./place.js").Place} place
 */
export function placeLink(label, place) {
  const href = urlOf(place());
  if (!href) return link(label, () => go(place()));
  /** @param {MouseEvent} click */
  const onclick = (click) => {
    if (click.ctrlKey || click.metaKey || click.shiftKey) return;
    click.preventDefault();
    go(place());
  };
  return h("a", { class: "link", href, onclick }, label);
}

/** @param {(() => void) | false} previous @param {(() => void) | false} next */
export function pager(previous, next) {
  // A disabled button would lose the focus.
  return Object.entries({ Previous: previous, Next: next }).map(([label, turn]) =>
    button(label, () => turn && turn(), { "aria-disabled": String(!turn) }),
  );
}

/** Short names side by side. @param {string} label @param {string[]} names @param {(name: string) => Child} show */
export function chips(label, names, show) {
  if (names.length === 0) return "None";
  return h(
    "ul",
    { class: "chips", "aria-label": label },
    names.slice(0, CHIPS_MAX).map((name) => h("li", {}, show(name))),
    names.length > CHIPS_MAX && h("li", {}, `and ${count(names.length - CHIPS_MAX)} more`),
  );
}

/** Says so if the console is open on one shard. */
export function shardNote() {
  const [name, shard] = keyspace.split("/");
  return shard && note(`This page covers only shard ${shard} of the keyspace ${name}.`);
}

/**
 * A row of buttons of which one is pressed.
 * @template {string} T
 * @param {string} label @param {T[]} options @param {T} chosen @param {(option: T) => void} choose
 */
export function choice(label, options, chosen, choose) {
  const buttons = options.map((option) =>
    button(option, () => choose(option), { "aria-pressed": String(option === chosen) }),
  );
  return h("div", { class: "choice", role: "group", "aria-label": label }, buttons);
}

/** @param {string} label @param {HTMLElement} control */
export function field(label, control) {
  return h("label", { class: "field" }, h("span", {}, label), control);
}

/** An input that the browser does not correct or complete. @param {Attributes} attributes */
export function textInput(attributes = {}) {
  return h("input", {
    type: "text",
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
    ...attributes,
  });
}

/** @param {Attributes} attributes @param {() => void} submit @param {Children} children */
export function form(attributes, submit, ...children) {
  const element = h("form", attributes, children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
  return element;
}

/** @param {string} title @param {Children} children */
export function card(title, ...children) {
  return h("section", { class: "card", "aria-label": title }, h("h2", {}, title), children);
}

/** @param {Children} children */
export function note(...children) {
  return h("p", { class: "note" }, children);
}

/** @param {Children} children */
export function caution(...children) {
  return h("p", { class: "caution" }, children);
}

/** @param {unknown} error */
export function failure(error) {
  const message = error instanceof Error ? error.message : String(error);
  return h("p", { class: "failure", role: "alert" }, visible(fromText(message), true));
}

/** @param {"good" | "warning" | "critical" | "accent" | "neutral"} tone @param {string} text */
export function badge(tone, text) {
  return h("span", { class: `badge ${tone}` }, text);
}

/** Labelled values. @param {([string, Child] | false)[]} pairs */
export function facts(pairs) {
  const items = pairs.map(
    (pair) => pair && h("div", {}, h("dt", {}, pair[0]), h("dd", {}, pair[1])),
  );
  return h("dl", { class: "facts" }, items);
}

/** Conclusions in words. @param {string} title @param {Children} sentences */
export function findings(title, sentences) {
  return card(
    title,
    h(
      "ul",
      { class: "findings" },
      sentences.map((sentence) => sentence && h("li", {}, sentence)),
    ),
  );
}

/**
 * @param {string} label
 * @param {[heading: string, classes?: string][]} columns The class `number` aligns a column to the
 *   right, `wide` gives it the spare width, and `optional` hides it on a phone.
 * @param {Children[]} rows
 * @param {string} empty What to say if there are no rows.
 */
export function table(label, columns, rows, empty = "None.") {
  if (rows.length === 0) return note(empty);
  const head = h(
    "tr",
    {},
    columns.map(([heading, classes]) => h("th", { scope: "col", class: classes }, heading)),
  );
  const body = rows.map((row) =>
    h(
      "tr",
      {},
      row.map((cell, index) => h("td", { class: columns[index]?.[1] }, cell)),
    ),
  );
  return h(
    "div",
    { class: "scroll" },
    h("table", { "aria-label": label }, h("thead", {}, head), h("tbody", {}, body)),
  );
}

/** A bar of stacked parts, each a share of the full width. @param {number[]} shares */
export function bar(...shares) {
  let offset = 0;
  const parts = shares.map((share, index) => {
    const x = `${offset * 100}%`;
    const width = Math.min(share || 0, 1);
    offset += width;
    return svg("rect", { class: `series-${index}`, x, width: `${width * 100}%`, height: "100%" });
  });
  return svg("svg", { class: "bar", "aria-hidden": "true" }, parts);
}

/** Names the colours of a picture. @param {Children} labels */
export function legend(...labels) {
  const items = labels.map((label, index) =>
    h("li", {}, h("span", { class: `swatch series-${index}` }), label),
  );
  return h("ul", { class: "legend" }, items);
}
