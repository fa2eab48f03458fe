// Recognises the values that a Kubernetes API server stores, and hides the contents of Secrets.
//
// Invariant: a value is recognised as a Secret even if it cannot be decoded. Of a Secret, only the
// fields that are listed here are shown, because annotations and others can repeat its data.

import { fromText } from "./bytes.js";
import { Decoder, parseJson } from "./decoder.js";
import { size } from "./format.js";
import { Malformed, wireFields } from "./protobuf.js";
import { typeOf } from "./schema.js";
import { Hidden } from "./tree.js";

/** @import { Tree } from "./tree.js" */

/**
 * @typedef {object} Content
 * @property {Bytes} value
 * @property {boolean} isSecret
 * @property {{provider: Bytes, keyName: Bytes}} [encryption]
 * @property {Bytes} [kind] Present for an object.
 * @property {() => Tree | Error} [decode] Present for an object. Only the first call takes time.
 */

/** Begins an object in protobuf. */
export const MAGIC = "k8s\0";
const ENCRYPTED = /^k8s:enc:(\w{1,32}:v\d{1,3}):([^:]{0,256}):/;
const DECODED_BYTES_MAX = 4 << 20;
const ENVELOPE_FIELDS_MAX = 16;

const PUBLIC_FIELDS =
  /^\/(apiVersion|kind|type|immutable|metadata\/(name|generateName|namespace|uid|generation|(creation|deletion)Timestamp|labels|ownerReferences|finalizers|managedFields))$/;
const FIELDS_WITH_PUBLIC_NAMES = ["", "/data", "/stringData", "/metadata", "/metadata/annotations"];

/** Fields 1 and 2 of a message, as far as it is intact. @param {Bytes} bytes */
function firstTwo(bytes = "") {
  /** @type {(Bytes | undefined)[]} */
  const found = [];
  let fields = 0;
  try {
    for (const { number, value } of wireFields(bytes)) {
      if (number <= 2) found[number - 1] = String(value);
      if (++fields === ENVELOPE_FIELDS_MAX) break;
    }
  } catch (error) {
    if (!(error instanceof Malformed)) throw error;
  }
  return found;
}

/** @param {Bytes} value @returns {{kind: Bytes, read: () => Tree} | undefined} */
function objectIn(value) {
  if (value.startsWith(MAGIC)) {
    const [type, body] = firstTwo(value.slice(MAGIC.length));
    const [apiVersion = "", kind = ""] = firstTwo(type);
    const read = () => {
      if (body === undefined) throw new Malformed();
      if (value.length > DECODED_BYTES_MAX)
        throw new Error(`It is larger than ${size(DECODED_BYTES_MAX)}.`);
      const fields = new Decoder().message(body, typeOf(apiVersion, kind));
      return new Map([["apiVersion", apiVersion], ["kind", kind], ...fields]);
    };
    return { kind, read };
  }
  const json = value.length <= DECODED_BYTES_MAX && value.includes('"kind"') && parseJson(value);
  if (typeof json?.apiVersion !== "string" || typeof json.kind !== "string") return undefined;
  return { kind: fromText(json.kind), read: () => new Decoder().json(value) };
}

/** @param {Bytes} key @param {Bytes} value @returns {Content} */
export function contentOf(key, value) {
  const [, provider, keyName] = ENCRYPTED.exec(value) ?? [];
  if (provider) return { value, isSecret: false, encryption: { provider, keyName } };
  const object = objectIn(value);
  const isSecret =
    key.startsWith("/registry/secrets/") ||
    // Under any prefix, a Secret's key ends with its namespace and name.
    /\/secrets\/[^/]+\/[^/]+$/.test(key) ||
    (object?.kind
      ? ["Secret", "SecretList"].includes(object.kind)
      : /"kind"\s*:\s*"Secret(List)?"/.test(value));
  if (!object) return { value, isSecret };
  /** @type {Tree | Error | undefined} */
  let decoded;
  const decode = () => {
    try {
      return (decoded ??= object.read());
    } catch (error) {
      return (decoded = /** @type {Error} */ (error));
    }
  };
  return { value, isSecret, kind: object.kind, decode };
}

/** @param {Tree} tree @returns {Tree} */
function conceal(tree, path = "") {
  if (PUBLIC_FIELDS.test(path)) return tree;
  if (!(tree instanceof Map && FIELDS_WITH_PUBLIC_NAMES.includes(path))) return new Hidden(tree);
  return new Map([...tree].map(([name, part]) => [name, conceal(part, `${path}/${name}`)]));
}

/** The fields that may be shown, or undefined if there are none. @param {Content} content @param {boolean} isRevealed */
export function shownFields({ decode, isSecret }, isRevealed) {
  const tree = decode?.();
  if (tree === undefined || tree instanceof Error) return undefined;
  return isSecret && !isRevealed ? conceal(tree) : tree;
}
