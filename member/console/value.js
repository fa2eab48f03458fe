// Shows a value as text, JSON or hex.

import { beginningOf, toHex, toText } from "./bytes.js";
import { parseJson } from "./decoder.js";
import { h } from "./dom.js";
import { size } from "./format.js";
import { link, note, visible } from "./widgets.js";

/** @typedef {"Text" | "JSON" | "Hex"} View */

export const SHOWN_BYTES = 16 << 10;
const INDENT_LEVELS_MAX = 20;

/**
 * Indents JSON, or returns undefined for anything else. The tokens are copied, because printing the
 * parsed value would round large numbers and drop repeated names.
 * @param {Bytes} value @returns {Bytes | undefined}
 */
export function indentJson(value) {
  if (parseJson(value) === undefined) return undefined;
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_LEVELS_MAX))}`;
  return value.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (token === "{" || token === "[" || token === ",") return token + newLine();
    if (token === "}" || token === "]") return newLine() + token;
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s/g, "");
  });
}

/** @param {Bytes} value @returns {View} */
export function bestView(value) {
  if (/^\s*[{[]/.test(value) && parseJson(value) !== undefined) return "JSON";
  return toText(value) === undefined ? "Hex" : "Text";
}

/** @param {Bytes} bytes */
function hexDump(bytes) {
  return toHex(bytes)
    .split("\n")
    .map((digits, line) => {
      const characters = bytes.slice(line * 16, line * 16 + 16).replace(/[^ -~]/g, ".");
      return `${(line * 16).toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${characters}`;
    })
    .join("\n");
}

/**
 * @param {string} label @param {Bytes} value
 * @param {{view?: View, bytesMax?: number, showMore?: () => void}} options
 */
export function valueView(
  label,
  value,
  { view = bestView(value), bytesMax = SHOWN_BYTES, showMore } = {},
) {
  if (value === "") return note("The value is empty.");
  const bytes = view === "JSON" ? indentJson(value) : value;
  if (bytes === undefined) return note("The value is not JSON.");
  const part = view === "Hex" ? bytes.slice(0, bytesMax) : beginningOf(bytes, bytesMax);
  const isCut = bytes.length > bytesMax;
  return [
    h(
      "pre",
      {
        class: view === "Hex" ? "value hex" : "value",
        tabindex: 0,
        role: "group",
        "aria-label": label,
        dir: "ltr",
      },
      view === "Hex" ? hexDump(part) : visible(part, true),
    ),
    isCut &&
      note(`Only the first ${size(bytesMax)} are shown. `, showMore && link("Show more", showMore)),
  ];
}
