// The input for a value, in a notation that can hold every one of its bytes.
//
// Invariant: an untouched draft returns the bytes that it was given, whatever notations it has been
// through. A text area would change carriage returns and invalid UTF-8, so only plain text is ever
// edited as such.

import { fromEscaped, fromHex, fromText, isPlainText, toEscaped, toHex, toText } from "./bytes.js";
import { h, update } from "./dom.js";
import { choice, failure, field, note } from "./widgets.js";

/** @type {Record<string, {print: (bytes: Bytes) => string, parse: (text: string) => Bytes, hint: string}>} */
const NOTATIONS = {
  Text: { print: (bytes) => toText(bytes) ?? "", parse: fromText, hint: "Stored as UTF-8." },
  Escaped: {
    print: (bytes) => toEscaped(bytes, true),
    parse: fromEscaped,
    hint: "Text with \\\\, \\r, \\xHH and \\u{HHHH}.",
  },
  Hex: { print: toHex, parse: fromHex, hint: "Two digits for each byte." },
};

/** @param {Bytes} value */
export function draftOf(value) {
  const area = h("textarea", {
    rows: 12,
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
    dir: "ltr",
  });
  const controls = h("div", { class: "stack" });
  let notation = isPlainText(value) ? "Text" : toText(value) === undefined ? "Hex" : "Escaped";
  const read = () => NOTATIONS[notation].parse(area.value);

  /** @param {unknown} [problem] */
  function draw(problem) {
    update(
      controls,
      h(
        "div",
        { class: "row" },
        choice("Notation", Object.keys(NOTATIONS), notation, convert),
        note(NOTATIONS[notation].hint),
      ),
      problem !== undefined && failure(problem),
    );
  }

  /** @param {string} next */
  function convert(next) {
    try {
      const bytes = read();
      if (next === "Text" && !isPlainText(bytes))
        throw new Error("This value is not plain text. Edit it as Escaped or Hex.");
      area.value = NOTATIONS[next].print(bytes);
      notation = next;
      draw();
    } catch (error) {
      draw(error);
    }
  }

  const isChanged = () => {
    try {
      return read() !== value;
    } catch {
      return true;
    }
  };

  area.value = NOTATIONS[notation].print(value);
  draw();
  return {
    element: h("div", { class: "stack" }, field("Value", area), controls),
    area,
    read,
    isChanged,
  };
}
