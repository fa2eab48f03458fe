// Reads a key and its earlier versions.

import { count } from "./format.js";
import { isRefusal } from "./gateway.js";
import { call } from "./login.js";

export const VERSIONS_MAX = 100;

/**
 * @typedef {object} Query
 * @property {Bytes} key
 * @property {Int64} [revision] The default is the newest.
 * @property {number} wanted The number of versions.
 * @property {KeyValue[]} known Versions that need not be read again.
 */

/**
 * @typedef {object} History
 * @property {KeyValue[]} versions Newest first, back to the key's creation or the last compaction.
 * @property {boolean} isCompacted
 * @property {KeyValue} [newest] The key as it is now.
 * @property {KeyValue} [shown] The key at the wanted revision.
 * @property {string} [absence] What to say if there is none.
 */

/** The version that a revision wrote. @param {KeyValue[]} versions @param {Int64} revision */
export function versionAt(versions, revision) {
  return versions.find((kv) => kv.mod_revision === revision);
}

/** @param {Bytes} key @param {AbortSignal} signal @param {bigint} revision 0 for the newest. */
async function readAt(key, signal, revision) {
  const request = { key: btoa(key), revision: String(revision), serializable: true };
  return (await call("kv/range", request, { signal })).kvs?.[0];
}

/** `kv` and the versions before it. @param {KeyValue | undefined} kv @param {Query} query @param {AbortSignal} signal */
async function readBack(kv, { key, wanted, known }, signal) {
  /** @type {KeyValue[]} */
  const versions = [];
  while (kv) {
    versions.push(kv);
    if (kv.version === "1" || versions.length >= wanted) break;
    const [created, version] = [kv.create_revision, String(BigInt(kv.version ?? 0) - 1n)];
    try {
      kv =
        known.find((old) => old.create_revision === created && old.version === version) ??
        (await readAt(key, signal, BigInt(kv.mod_revision ?? 0) - 1n));
    } catch (error) {
      if (isRefusal(error, "compacted")) return { versions, isCompacted: true };
      throw error;
    }
  }
  return { versions, isCompacted: false };
}

/** @param {Query} query @param {AbortSignal} signal @returns {Promise<History>} */
export async function readHistory(query, signal) {
  const { key, revision, known } = query;
  const newest = await readAt(key, signal, 0n);
  const recent = { newest, ...(await readBack(newest, query, signal)) };
  if (!revision) return { ...recent, shown: newest, absence: "This key does not exist now." };
  try {
    const shown =
      versionAt([...recent.versions, ...known], revision) ??
      (await readAt(key, signal, BigInt(revision)));
    if (!shown)
      return { ...recent, absence: `This key did not exist at revision ${count(revision)}.` };
    if (versionAt(recent.versions, shown.mod_revision ?? "")) return { ...recent, shown };
    // The newest version stays in the list, so that it can be compared.
    const { versions, isCompacted } = await readBack(shown, query, signal);
    return { newest, shown, isCompacted, versions: newest ? [newest, ...versions] : versions };
  } catch (error) {
    if (isRefusal(error, "future revision"))
      return { ...recent, absence: `This member has not reached revision ${count(revision)}.` };
    if (!isRefusal(error, "compacted")) throw error;
    // A compaction keeps the version that was current, though its own revision cannot be read.
    const all = await readBack(newest, { ...query, wanted: VERSIONS_MAX }, signal);
    const absence = `Revision ${count(revision)} was compacted.`;
    return { newest, ...all, shown: versionAt(all.versions, revision), absence };
  }
}
