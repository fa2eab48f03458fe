// Shows what changed between two values: by field for Kubernetes objects, and otherwise by line.
//
// Kubernetes objects are compared without managedFields. Text and indented JSON are compared by
// line, and other values in rows of 16 bytes. A line of over 256 bytes counts as several. Encrypted
// values are not compared. If over 500 lines were added or removed, lines are compared by their
// position.

import { toHex } from "./bytes.js";
import { diff } from "./diff.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { shownFields } from "./kubernetes.js";
import { Hidden, at, childrenOf, leafText } from "./tree.js";
import { bestView, indentJson } from "./value.js";
import { note, visible } from "./widgets.js";

/** @import { Content } from "./kubernetes.js" */
/** @import { Tree } from "./tree.js" */

/** A line is compared by its `identity` too, which is not shown.
 * @typedef {{path?: Bytes, text: Bytes, identity?: string}} Line */

const LINES_MAX = 100_000;
const BYTES_MAX = 4 << 20;
const PATH_BYTES_MAX = 512;
const ROWS_MAX = 300;
const CONTEXT_LINES = 2;

/** A long line is cut between characters. @param {Bytes} bytes @param {Bytes} [path] @returns {Generator<Line>} */
function* textLines(bytes, path) {
  for (const [line] of bytes.matchAll(/[^\n]{1,256}[\x80-\xbf]{0,3}\n?|\n/g))
    yield { path, text: line.replace("\n", ""), identity: line.endsWith("\n") ? "\n" : "" };
}

/** @param {Bytes} bytes @returns {Generator<Line>} */
function* hexLines(bytes) {
  for (let start = 0; start < bytes.length; start += 16)
    yield { text: toHex(bytes.slice(start, start + 16)) };
}

/** @param {Tree} tree @returns {Generator<Line>} */
function* fieldLines(tree, path = "") {
  const children = childrenOf(tree);
  // These would repeat the name of every changed field.
  if (path === "metadata.managedFields") return;
  if (tree instanceof Hidden) {
    yield { path, text: leafText(tree), identity: tree.identity };
  } else if (children.length === 0) {
    yield* textLines(leafText(tree), path);
  } else {
    const parent = path && !Array.isArray(tree) ? `${path}.` : path;
    for (const [name, child] of children)
      yield* fieldLines(child, (parent + name).slice(0, PATH_BYTES_MAX));
  }
}

/**
 * Leaves out the equal lines at the beginning but for the last few, so that the bounds apply from the
 * first difference on.
 * @param {Generator<Line>[]} sources @param {number} context
 */
function fromFirstDifference([a, b], context) {
  /** @type {Line[]} */
  const kept = [];
  for (let skipped = 0; ;) {
    const [x, y] = [a.next().value, b.next().value];
    if (!x || !y || x.text !== y.text || x.path !== y.path || x.identity !== y.identity) {
      /** @param {Line | undefined} line @param {Generator<Line>} rest */
      const resumed = function* (line, rest) {
        yield* line ? [...kept, line] : kept;
        yield* rest;
      };
      return { skipped, rests: [resumed(x, a), resumed(y, b)] };
    }
    if (kept.push(x) > context && kept.shift()) skipped++;
  }
}

/** @param {Iterable<Line>} source */
function bounded(source) {
  const lines = [];
  let bytes = 0;
  for (const line of source) {
    bytes += line.text.length + (line.path?.length ?? 0);
    if (lines.length === LINES_MAX || bytes > BYTES_MAX) return { lines, isCut: true };
    lines.push(line);
  }
  return { lines, isCut: false };
}

/** Both values in one notation. @param {Bytes[]} values */
function valueLines(values) {
  const views = values.map((value) => (value.length > BYTES_MAX ? "Text" : bestView(value)));
  if (views.includes("Hex")) return values.map(hexLines);
  const indented = views.includes("Text")
    ? values
    : values.map((value) => indentJson(value) ?? value);
  // JSON that differs only in its white space is compared as text.
  return (indented[0] === indented[1] ? values : indented).map((bytes) => textLines(bytes));
}

/** @param {import("./diff.js").Sign} sign @param {Line} line */
function rowOf(sign, { path, text }) {
  return h(
    sign === " " ? "div" : sign === "+" ? "ins" : "del",
    {},
    `${sign} `,
    path && [h("bdi", { dir: "ltr" }, visible(path)), ": "],
    h("bdi", { dir: "ltr", class: path && "changed" }, visible(text, true)),
  );
}

/** @param {Generator<Line>[]} sources @param {number} context The kept lines around each change. */
function linesView(sources, context) {
  const { skipped, rests } = fromFirstDifference(sources, context);
  const [before, after] = rests.map(bounded);
  const [a, b] = [before, after].map(({ lines }) => lines.map((line) => JSON.stringify(line)));
  const { signs, isShortest } = diff(a, b);
  const rows = [];
  let [x, y, omitted, next] = [0, 0, 0, -skipped];
  for (const [index, sign] of signs.entries()) {
    const near = signs.slice(Math.max(index - context, 0), index + context + 1);
    if (rows.length >= ROWS_MAX) omitted += sign === " " ? 0 : 1;
    else if (near.some((other) => other !== " ")) {
      if (context > 0 && index > next)
        rows.push(h("div", { class: "muted" }, `  … ${plural(index - next, "equal line")}`));
      rows.push(rowOf(sign, sign === "+" ? after.lines[y] : before.lines[x]));
      next = index + 1;
    }
    if (sign !== "+") x++;
    if (sign !== "-") y++;
  }
  return [
    rows.length > 0
      ? h(
          "div",
          { class: "value diff", tabindex: 0, role: "group", "aria-label": "Differences" },
          rows,
        )
      : note("The bytes differ, but not in any part that was compared."),
    (before.isCut || after.isCut) &&
      note("The values are so large that only a part, from the first difference on, was compared."),
    !isShortest && note("So much has changed that the lines were compared by position."),
    omitted > 0 && note(`Not shown: ${plural(omitted, "more changed line")}.`),
  ];
}

/** @param {Content} before @param {Content} after @param {boolean} isRevealed */
export function comparisonView(before, after, isRevealed) {
  if (before.value === after.value) return note("The values are the same.");
  if (before.encryption || after.encryption)
    return note("An encrypted value cannot be compared, because each write changes all its bytes.");
  // The other version may hold the same data in another form.
  const isSecret = before.isSecret || after.isSecret;
  const [a, b] = [before, after].map((content) =>
    shownFields({ ...content, isSecret }, isRevealed),
  );
  if (a && b) {
    const [old, next] = [a, b].map(
      (tree) => new Hidden(at(tree, "metadata", "managedFields") ?? ""),
    );
    return [
      linesView([fieldLines(a), fieldLines(b)], 0),
      old.identity !== next.identity && note("The changes to metadata.managedFields are left out."),
    ];
  }
  if (isSecret && !isRevealed) return note("The values differ. Show the Secret to see how.");
  return linesView(valueLines([before.value, after.value]), CONTEXT_LINES);
}
