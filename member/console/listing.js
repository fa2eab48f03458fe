// Reads one page of the keys under a prefix, without their values, at one revision.
//
// A *folder* stands for all keys that agree up to the next slash. The member lists the keys and
// folders of each readable interval, and a transaction then counts the keys in the folders.
//
// A low --max-txn-ops splits that transaction. In a shard, each folder needs a request of its own.

import { fromBase64 } from "./bytes.js";
import { number } from "./format.js";
import { isRefusal } from "./gateway.js";
import { intersect, isEmpty, prefixEnd, toRange } from "./intervals.js";
import { call } from "./login.js";

export const PAGE_ENTRIES = 50;
/** The first entry may continue a folder of the previous interval, and the last begins the next page. */
const READ_ENTRIES = PAGE_ENTRIES + 2;

/** The first folder of /a/b is /a/, so the top level is listed in three parts. */
const TOP_LEVEL = [
  { prefix: "", start: "", end: "/" },
  { prefix: "/", start: "/", end: "0" },
  { prefix: "", start: "0", end: "" },
];

/** The most ranges that one request counts. It shrinks when the keyspace refuses a transaction. */
let rangesMax = 128;

/** @typedef {{key: Bytes, isFolder: boolean, keys: number, kv: KeyValue}} Entry */
/** @typedef {{entries: Entry[], next?: Bytes, total: number}} Listing */
/** @typedef {{prefix: Bytes, start: Bytes, isFlat: boolean}} Query */
/** @typedef {{signal: AbortSignal, revision?: Int64}} Reader The first response sets the revision. */

/** @param {Interval[]} intervals @param {Interval} bounds */
function within(intervals, bounds) {
  return intervals.map((interval) => intersect(interval, bounds)).filter((part) => !isEmpty(part));
}

/**
 * @param {Interval[]} intervals The readable parts of the prefix, in ascending order.
 * @param {Query} query @param {AbortSignal} signal @returns {Promise<Listing>}
 */
export async function listPage(intervals, query, signal) {
  const reader = { signal };
  const { entries, next } = await readEntries(intervals, query, reader);
  const listing = { entries, next, total: 0 };
  const ranges = intervals.map((interval) => ({
    interval,
    add: (/** @type {number} */ keys) => (listing.total += keys),
  }));
  for (const folder of entries.filter(({ isFolder }) => isFolder)) {
    for (const interval of within(intervals, { start: folder.key, end: prefixEnd(folder.key) }))
      ranges.push({ interval, add: (keys) => (folder.keys += keys) });
  }
  while (ranges.length > 0) {
    const batch = ranges.slice(0, rangesMax).map(({ interval }) => interval);
    for (const keys of await countKeys(batch, reader)) ranges.shift()?.add(keys);
  }
  return listing;
}

/** The folders have no keys yet. @param {Interval[]} intervals @param {Query} query @param {Reader} reader */
async function readEntries(intervals, { prefix, start, isFlat }, reader) {
  /** @type {Entry[]} */
  const entries = [];
  for (const level of prefix || isFlat ? [{ prefix, start: "", end: "" }] : TOP_LEVEL) {
    for (const part of within(intervals, intersect(level, { start, end: "" }))) {
      const bounds = isFlat
        ? toRange(part)
        : { prefix: btoa(level.prefix), start: btoa(part.start), end: btoa(part.end) };
      const { revision, signal } = reader;
      const request = { ...bounds, limit: READ_ENTRIES, keys_only: true, serializable: true };
      const path = isFlat ? "kv/range" : "coordination/list";
      const { header, kvs = [] } = await call(path, { ...request, revision }, { signal });
      reader.revision ??= header.revision;
      for (const kv of kvs) {
        const [key, isFolder] = [fromBase64(kv.key), !kv.version];
        if (key === entries.at(-1)?.key) continue;
        if (entries.length === PAGE_ENTRIES) return { entries, next: key };
        entries.push({ key, isFolder, keys: isFolder ? 0 : 1, kv });
      }
    }
  }
  return { entries };
}

/** Returns nothing if they are too many for one request. @param {Interval[]} intervals @param {Reader} reader */
async function countKeys(intervals, { revision, signal }) {
  const ranges = intervals.map((interval) => ({
    ...toRange(interval),
    count_only: true,
    serializable: true,
    revision,
  }));
  const [first, second] = ranges;
  if (first && !second) return [number((await call("kv/range", first, { signal })).count)];
  try {
    const success = ranges.map((request_range) => ({ request_range }));
    const { responses = [] } = await call("kv/txn", { success }, { signal });
    return ranges.map((_, index) => number(responses[index]?.response_range?.count));
  } catch (error) {
    if (isRefusal(error, "too many operations")) rangesMax = Math.ceil(ranges.length / 2);
    // A sharded keyspace refuses a transaction whose ranges lack a tag.
    else if (isRefusal(error, "must stay within one shard")) rangesMax = 1;
    else throw error;
    return [];
  }
}
