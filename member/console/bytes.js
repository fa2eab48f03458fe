// Converts byte strings to and from the notations that people read and type.
//
// Invariant: for every byte string, each `from` function reverses its `to` function exactly.

const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Characters that print nothing, look like a space, or change how their neighbours are drawn. */
const INVISIBLE = /((?:(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]){1,1024})/u;

/** A run of well-formed UTF-8. The bound keeps the matcher's stack small. */
const WELL_FORMED = new RegExp(
  "((?:[\\x00-\\x7f]|[\\xc2-\\xdf][\\x80-\\xbf]" +
    "|(?:\\xe0[\\xa0-\\xbf]|\\xed[\\x80-\\x9f]|[\\xe1-\\xec\\xee\\xef][\\x80-\\xbf])[\\x80-\\xbf]" +
    "|(?:\\xf0[\\x90-\\xbf]|\\xf4[\\x80-\\x8f]|[\\xf1-\\xf3][\\x80-\\xbf])[\\x80-\\xbf]{2}){1,1024})",
);

const NAMED_ESCAPES = new Map([
  ["\n", "\\n"],
  ["\r", "\\r"],
  ["\t", "\\t"],
  ["\\", "\\\\"],
]);
const NAMED_BYTES = new Map([...NAMED_ESCAPES].map(([byte, escape]) => [escape, byte]));

/** @param {Base64 | undefined} base64 @returns {Bytes} */
export function fromBase64(base64) {
  return atob(base64 ?? "");
}

/** @param {string} text @returns {Bytes} */
export function fromText(text) {
  if (!/[^ -~]/.test(text)) return text;
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
}

/** Returns undefined unless the bytes are UTF-8. @param {Bytes} bytes */
export function toText(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let index = 0; index < bytes.length; index++) array[index] = bytes.charCodeAt(index);
  try {
    return strictDecoder.decode(array);
  } catch {
    return undefined;
  }
}

/** @param {string} byte */
function hexOf(byte) {
  return byte.charCodeAt(0).toString(16).padStart(2, "0");
}

/** @param {string} character */
function escapeOf(character) {
  const code = character.codePointAt(0) ?? 0;
  const numbered = code < 0x80 ? `\\x${hexOf(character)}` : `\\u{${code.toString(16)}}`;
  return NAMED_ESCAPES.get(character) ?? numbered;
}

/**
 * Splits bytes into runs of printable text and runs of escapes.
 * @param {Bytes} bytes
 * @param {boolean} isMultiline Line feeds and tabs count as printable, and so do outer spaces.
 */
export function toRuns(bytes, isMultiline) {
  /** @type {{text: string, isEscape: boolean}[]} */
  const runs = [];
  /** @param {string} text @param {boolean} isEscape */
  const add = (text, isEscape) => {
    const last = runs.at(-1);
    if (last?.isEscape === isEscape) last.text += text;
    else if (text) runs.push({ text, isEscape });
  };
  let [start, end] = [0, bytes.length];
  while (!isMultiline && start < end && bytes[start] === " ") start++;
  while (!isMultiline && start < end && bytes[end - 1] === " ") end--;
  add("\\x20".repeat(start), true);
  // Splitting at a capturing group puts the matches at the odd positions.
  for (const [position, part] of bytes.slice(start, end).split(WELL_FORMED).entries()) {
    if (position % 2 === 0) {
      for (const byte of part) add(`\\x${hexOf(byte)}`, true);
      continue;
    }
    for (const [index, text] of (toText(part) ?? "").split(INVISIBLE).entries()) {
      if (index % 2 === 0) add(text, false);
      else {
        for (const character of text) {
          const isKept = isMultiline && (character === "\n" || character === "\t");
          add(isKept ? character : escapeOf(character), !isKept);
        }
      }
    }
  }
  add("\\x20".repeat(bytes.length - end), true);
  return runs;
}

/** The last position up to `index` that is not inside a character. @param {Bytes} bytes @param {number} index */
export function boundaryAt(bytes, index) {
  const start = [0, 1, 2, 3].find((back) => !/[\x80-\xbf]/.test(bytes[index - back] ?? ""));
  return Math.max(index - (start ?? 0), 0);
}

/** At most `bytesMax` bytes, without a part of a character. @param {Bytes} bytes @param {number} bytesMax */
export function beginningOf(bytes, bytesMax) {
  return bytes.slice(0, boundaryAt(bytes, bytesMax));
}

/** Whether a text area shows every byte, and returns it unchanged. @param {Bytes} bytes */
export function isPlainText(bytes) {
  return toText(bytes) !== undefined && !toRuns(bytes, true).some((run) => run.isEscape);
}

/** @param {Bytes} bytes */
export function toEscaped(bytes, isMultiline = false) {
  const runs = toRuns(bytes, isMultiline);
  return runs.map((run) => (run.isEscape ? run.text : run.text.replaceAll("\\", "\\\\"))).join("");
}

/** Throws if a backslash begins no escape. @param {string} text @returns {Bytes} */
export function fromEscaped(text) {
  return fromText(text).replace(
    /\\(?:x([0-9a-fA-F]{2})|u\{([0-9a-fA-F]{1,6})\}|[nrt\\])?/g,
    (escape, byte, scalar) => {
      if (byte) return String.fromCharCode(parseInt(byte, 16));
      const code = parseInt(scalar, 16);
      if (code < 0xd800 || (code > 0xdfff && code <= 0x10ffff))
        return fromText(String.fromCodePoint(code));
      const named = NAMED_BYTES.get(escape);
      if (named) return named;
      throw new Error("A backslash must begin \\\\, \\n, \\r, \\t, \\xHH or \\u{HHHH}.");
    },
  );
}

/** Sixteen bytes to a line. @param {Bytes} bytes */
export function toHex(bytes) {
  return Array.from(
    bytes,
    (byte, index) => (index === 0 ? "" : index % 16 ? " " : "\n") + hexOf(byte),
  ).join("");
}

/** Throws unless the text is pairs of digits and white space. @param {string} text @returns {Bytes} */
export function fromHex(text) {
  if (text.split(/\s+/).some((word) => word.length % 2 === 1 || /[^0-9a-f]/i.test(word))) {
    throw new Error("Hex needs two digits for each byte, from 00 to ff.");
  }
  return text.replace(/\s+/g, "").replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}
