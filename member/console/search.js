// Finds the keys that contain some words, without reading values.
//
// Invariant: one step reads a bounded number of keys and bytes, and says where to continue. Each
// request reads the newest revision, so a compaction cannot end a search.

import { fromBase64 } from "./bytes.js";
import { TooLarge } from "./gateway.js";
import { intersect, isEmpty, toRange } from "./intervals.js";
import { PAGE_ENTRIES } from "./listing.js";
import { call } from "./login.js";

const BATCH_KEYS = 2000;
const STEP_KEYS_MAX = 200_000;
const STEP_BYTES_MAX = 32 << 20;
const STEP_MS_MAX = 10_000;

/** `toLowerCase` alone would change bytes of UTF-8. @param {Bytes} bytes */
function lowerAscii(bytes) {
  return bytes.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());
}

/** @param {Interval} interval @param {AbortSignal} signal @returns {Promise<RangeResponse>} */
async function readBatch(interval, signal, limit = BATCH_KEYS) {
  const request = { ...toRange(interval), keys_only: true, limit, serializable: true };
  try {
    return await call("kv/range", request, { signal, bytesMax: STEP_BYTES_MAX });
  } catch (error) {
    if (!(error instanceof TooLarge) || limit === 1) throw error;
    return readBatch(interval, signal, Math.ceil(limit / 50));
  }
}

/**
 * The listing's total is the number of keys that were searched.
 * @param {Interval[]} intervals @param {{search: Bytes, start: Bytes}} query @param {AbortSignal} signal
 */
export async function searchPage(intervals, { search, start }, signal) {
  const words = lowerAscii(search).split(" ");
  /** @type {import("./listing.js").Listing} */
  const listing = { entries: [], total: 0 };
  const deadline = performance.now() + STEP_MS_MAX;
  let bytes = 0;
  for (const interval of intervals) {
    const rest = intersect(interval, { start, end: "" });
    while (!isEmpty(rest)) {
      if (listing.total >= STEP_KEYS_MAX || bytes >= STEP_BYTES_MAX || performance.now() > deadline)
        return { ...listing, next: rest.start };
      const { kvs = [], more } = await readBatch(rest, signal);
      for (const kv of kvs) {
        const key = fromBase64(kv.key);
        const lower = lowerAscii(key);
        if (words.every((word) => lower.includes(word))) {
          if (listing.entries.length === PAGE_ENTRIES) return { ...listing, next: key };
          listing.entries.push({ key, isFolder: false, keys: 1, kv });
        }
        listing.total++;
        bytes += key.length;
        rest.start = `${key}\0`;
      }
      if (!more) break;
    }
  }
  return listing;
}
