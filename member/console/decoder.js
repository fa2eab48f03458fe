// Decodes one Kubernetes object from protobuf or JSON, in the form in which kubectl would print it.
//
// Invariant: every field that is read counts against one budget, including those of a wrong guess.
// With the bound on depth, that limits the time and the memory for any input.

import { fromText, toText } from "./bytes.js";
import { count } from "./format.js";
import { Malformed, wireFields } from "./protobuf.js";
import { fieldsOf } from "./schema.js";
import { Literal } from "./tree.js";

/** @import { Fields, Tree } from "./tree.js" */

const FIELDS_MAX = 50_000;
const DEPTH_MAX = 64;
/** Below this depth, bytes of an unknown type stay bytes. */
const GUESS_DEPTH_MAX = 12;

/** Returns undefined unless the bytes are JSON. @param {Bytes} bytes */
export function parseJson(bytes) {
  try {
    return JSON.parse(toText(bytes) ?? "");
  } catch {
    return undefined;
  }
}

/** @param {Tree} tree */
function isZero(tree) {
  if (tree instanceof Literal) return ["0", "false", "null"].includes(tree.text);
  return tree instanceof Map ? tree.size === 0 : tree === "";
}

/** @param {unknown} seconds @param {unknown} [nanoseconds] */
function timeOf(seconds, nanoseconds) {
  const date = new Date(Number(seconds) * 1000);
  if (Number.isNaN(date.getTime())) return new Literal(seconds ?? null);
  const microseconds = String(Math.floor(Number(nanoseconds) / 1000)).padStart(6, "0");
  return date.toISOString().replace(".000", nanoseconds === undefined ? "" : `.${microseconds}`);
}

/** Its methods throw an error whose message says why the object cannot be decoded. */
export class Decoder {
  #fields = 0;

  /** @param {number} depth */
  #spend(depth) {
    if (++this.#fields > FIELDS_MAX) throw new Error(`It has over ${count(FIELDS_MAX)} fields.`);
    if (depth > DEPTH_MAX) throw new Error(`It has over ${DEPTH_MAX} levels.`);
  }

  /** Bytes that are not JSON stay bytes. @param {Bytes} bytes @returns {Tree} */
  json(bytes, depth = 0) {
    if (parseJson(bytes) === undefined) return bytes;
    // Each string and number becomes a string that begins with its type. Otherwise the parser would
    // round large numbers, and reorder names that are numbers.
    const tagged = bytes.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
      token.startsWith('"') ? `"s${token.slice(1)}` : `"n${token}"`,
    );
    return this.#untag(parseJson(tagged), depth);
  }

  /** @param {unknown} value @param {number} depth @returns {Tree} */
  #untag(value, depth) {
    this.#spend(depth);
    if (typeof value === "string")
      return value.startsWith("s") ? fromText(value.slice(1)) : new Literal(value.slice(1));
    if (typeof value !== "object" || value === null) return new Literal(value);
    if (Array.isArray(value)) return value.map((item) => this.#untag(item, depth + 1));
    return new Map(
      Object.entries(value).map(([name, item]) => [
        fromText(name.slice(1)),
        this.#untag(item, depth + 1),
      ]),
    );
  }

  /** The values of each field number. @param {Bytes} bytes @param {number} depth */
  #split(bytes, depth) {
    /** @type {Map<number, (bigint | Bytes)[]>} */
    const numbered = new Map();
    for (const { number, value } of wireFields(bytes)) {
      this.#spend(depth);
      if (!numbered.has(number)) numbered.set(number, []);
      numbered.get(number)?.push(value);
    }
    return numbered;
  }

  /** Fields 1 to 3 of a small message. @param {bigint | Bytes} value @param {number} depth */
  #parts(value, depth) {
    if (typeof value === "bigint") throw new Malformed();
    const numbered = this.#split(value, depth);
    return [1, 2, 3].map((number) => numbered.get(number)?.at(-1));
  }

  /** A field that the type lacks goes by its number. @param {Bytes} bytes @param {string} type @returns {Fields} */
  message(bytes, type, depth = 0) {
    /** @type {Fields} */
    const fields = new Map();
    for (const [number, values] of this.#split(bytes, depth)) {
      const field = fieldsOf(type)?.get(number);
      /** @param {bigint | Bytes} value */
      const decode = (value) => this.#value(value, field?.type ?? "unknown", depth + 1);
      if (!field) {
        fields.set(`#${number}`, values.length > 1 ? values.map(decode) : decode(values[0]));
      } else if (field.mark === "[]") {
        fields.set(field.name, values.map(decode));
      } else if (field.mark === "{}") {
        const entries = values.map((entry) => this.#parts(entry, depth));
        fields.set(
          field.name,
          new Map(entries.map(([name = "", value = ""]) => [String(name), decode(value)])),
        );
      } else {
        const tree = decode(values[values.length - 1]);
        if (!field.name && tree instanceof Map)
          tree.forEach((part, name) => fields.set(name, part));
        else if (field.mark === "!" || !isZero(tree)) fields.set(field.name, tree);
      }
    }
    return fields;
  }

  /** @param {bigint | Bytes} value @param {string} type @param {number} depth @returns {Tree} */
  #value(value, type, depth) {
    if (typeof value === "bigint") return new Literal(type === "bool" ? value !== 0n : value);
    switch (type) {
      case "":
        return value;
      case "Time":
      case "MicroTime": {
        const [seconds, nanoseconds = 0n] = this.#parts(value, depth);
        return timeOf(seconds, type === "MicroTime" ? nanoseconds : undefined);
      }
      case "Quantity":
        return String(this.#parts(value, depth)[0] ?? "");
      case "IntOrString": {
        const [isString, integer = 0n, string = ""] = this.#parts(value, depth);
        return this.#value(isString ? string : integer, "", depth);
      }
      case "Json":
        return this.json(String(this.#parts(value, depth)[0] ?? ""), depth);
      default:
        return fieldsOf(type) ? this.message(value, type, depth) : this.#guess(value, depth);
    }
  }

  /** Protobuf does not say whether bytes are a string or a message. @param {Bytes} bytes @param {number} depth */
  #guess(bytes, depth) {
    const hasControlBytes = /[^ -\xff]/.test(bytes);
    if (!hasControlBytes || depth > GUESS_DEPTH_MAX) return bytes;
    try {
      return this.message(bytes, "unknown", depth);
    } catch (error) {
      if (error instanceof Malformed) return bytes;
      throw error;
    }
  }
}
