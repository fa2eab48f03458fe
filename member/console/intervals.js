// Computes with intervals of keys.

import { fromBase64 } from "./bytes.js";

/** The first key after all keys with the prefix, or "" if there is none. @param {Bytes} prefix */
export function prefixEnd(prefix) {
  let length = prefix.length;
  while (length > 0 && prefix[length - 1] === "\xff") length--;
  if (length === 0) return "";
  return prefix.slice(0, length - 1) + String.fromCharCode(prefix.charCodeAt(length - 1) + 1);
}

/** @param {Interval} interval */
export function isEmpty({ start, end }) {
  return end !== "" && start >= end;
}

/** @param {Interval} a @param {Interval} b @returns {Interval} */
export function intersect(a, b) {
  const end = a.end === "" || (b.end !== "" && b.end < a.end) ? b.end : a.end;
  return { start: a.start > b.start ? a.start : b.start, end };
}

/** A key and a range end, as in a permission. @param {Bytes} start @param {Bytes} end @returns {Interval} */
export function fromRange(start, end = "") {
  return { start, end: end === "\0" ? "" : end || `${start}\0` };
}

/** The parts of a prefix that the user may read. @param {OverviewResponse} overview @param {Bytes} prefix */
export function readableWithin(overview, prefix) {
  const wanted = { start: prefix, end: prefixEnd(prefix) };
  return (overview.readable ?? [])
    .map(({ start, end }) => intersect(wanted, { start: fromBase64(start), end: fromBase64(end) }))
    .filter((interval) => !isEmpty(interval));
}

/** The fields that name an interval in a request. @param {Interval} interval */
export function toRange({ start, end }) {
  return { key: btoa(start || "\0"), range_end: btoa(end || "\0") };
}

/** The prefix up to the key's last slash. @param {Bytes} key */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}
