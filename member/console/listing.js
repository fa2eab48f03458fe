// Reads one page of the keys under a prefix, without their values.
//
// A *folder* stands for all keys that agree up to the next slash. It is skipped with one request,
// however many keys it has. Its size is the difference between the counts of the keys that remain
// before and after it, which is exact because a page is read at one revision.

import { fromBase64 } from "./bytes.js";
import { number } from "./format.js";
import { intersect, isEmpty, prefixEnd, toRange } from "./intervals.js";
import { call } from "./login.js";

export const PAGE_ENTRIES = 50;

/** @typedef {{key: Bytes, isFolder: boolean, keys: number, kv: KeyValue}} Entry */
/** @typedef {{entries: Entry[], next?: Bytes, total: number, revision?: Int64}} Listing */

/**
 * @param {Interval[]} intervals The readable parts of the prefix, in ascending order.
 * @param {{prefix: Bytes, start: Bytes, isFlat: boolean}} query
 * @param {AbortSignal} signal
 */
export async function listPage(intervals, { prefix, start, isFlat }, signal) {
  /** @type {Listing} */
  const listing = { entries: [], total: 0 };
  const { entries } = listing;
  /** @param {Interval} interval @param {object} options */
  const read = async (interval, options) => {
    const request = {
      ...toRange(interval),
      ...options,
      revision: listing.revision,
      serializable: true,
    };
    const response = await call("kv/range", request, { signal });
    listing.revision ??= response.header.revision;
    return response;
  };
  for (const interval of intervals)
    listing.total += number((await read(interval, { count_only: true })).count);

  for (const interval of intervals) {
    let rest = intersect(interval, { start, end: "" });
    /** @type {Entry | undefined} The folder that was credited with all remaining keys. */
    let skipped;
    while (!isEmpty(rest)) {
      const {
        kvs = [],
        count,
        more,
      } = await read(rest, { keys_only: true, limit: PAGE_ENTRIES + 1 });
      if (skipped) skipped.keys -= number(count);
      for (const kv of kvs) {
        const key = fromBase64(kv.key);
        // The first folder of /a/b is /a/.
        const slash = isFlat ? -1 : key.indexOf("/", Math.max(prefix.length, 1));
        const entry = {
          key: slash < 0 ? key : key.slice(0, slash + 1),
          isFolder: slash >= 0,
          keys: 1,
          kv,
        };
        const last = entries.at(-1);
        if (last?.key === entry.key) last.keys++;
        else if (entries.length < PAGE_ENTRIES) entries.push(entry);
        else return { ...listing, next: entry.key };
      }
      const last = entries.at(-1);
      if (!more || !last) break;
      skipped = last.isFolder ? last : undefined;
      if (skipped) skipped.keys += number(count) - kvs.length;
      rest = { start: skipped ? prefixEnd(last.key) : `${last.key}\0`, end: rest.end };
    }
  }
  return listing;
}
