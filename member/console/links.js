// Writes and reads the links to keys: #key=KEY&revision=REVISION&keyspace=NAME.
//
// Invariant: a link can only open one key. It cannot start a write, a search or a measurement, or
// show a Secret. It is in the URL's fragment, which the browser sends to no server.

const KEY_BYTES_MAX = 4096;
export const KEYSPACE_PATTERN = "[a-z][a-z0-9\\-]*(/[0-9]+)?";

/** @typedef {{key: Bytes, revision?: Int64, keyspace: string}} Target */

/** Returns undefined if the key is too long. @param {Target} target */
export function linkTo({ key, revision, keyspace }) {
  if (key.length > KEY_BYTES_MAX) return undefined;
  const escaped = key.replace(
    /[^\w/.-]/g,
    (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`,
  );
  const parts = [
    `#key=${escaped}`,
    revision && `revision=${revision}`,
    keyspace && `keyspace=${keyspace}`,
  ];
  return parts.filter(Boolean).join("&");
}

/** What the page's URL names, if it is a valid link. @returns {Target | undefined} */
export function linkedTarget() {
  // eslint-disable-next-line no-restricted-properties -- This is the only reader of the URL.
  const fragment = location.hash;
  // URLSearchParams would replace the bytes that are not UTF-8.
  /** @param {string} name */
  const part = (name) =>
    new RegExp(`[#&]${name}=([^&]*)`)
      .exec(fragment)?.[1]
      .replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  const [key, revision, keyspace = ""] = ["key", "revision", "keyspace"].map(part);
  const isValid =
    key &&
    key.length <= KEY_BYTES_MAX &&
    /^[1-9]\d{0,18}$/.test(revision ?? "1") &&
    new RegExp(`^(${KEYSPACE_PATTERN})?$`).test(keyspace);
  return isValid ? { key, revision, keyspace } : undefined;
}
