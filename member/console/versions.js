// Reads a key and its earlier versions.

import { GatewayError } from "./gateway.js";
import { call } from "./login.js";

/** @param {Bytes} key @param {AbortSignal} signal @param {bigint} revision 0 for the newest. */
async function readAt(key, signal, revision) {
  const request = { key: btoa(key), revision: String(revision), serializable: true };
  return (await call("kv/range", request, { signal })).kvs?.[0];
}

/**
 * Returns up to `wanted` versions, newest first, back to the key's creation or the last compaction.
 * @param {Bytes} key @param {number} wanted
 * @param {KeyValue[]} known Versions that need not be read again.
 * @param {AbortSignal} signal
 */
export async function readVersions(key, wanted, known, signal) {
  /** @type {KeyValue[]} */
  const versions = [];
  let kv = await readAt(key, signal, 0n);
  while (kv) {
    versions.push(kv);
    if (kv.version === "1" || versions.length >= wanted) break;
    const [created, version] = [kv.create_revision, String(BigInt(kv.version ?? 0) - 1n)];
    try {
      kv =
        known.find((old) => old.create_revision === created && old.version === version) ??
        (await readAt(key, signal, BigInt(kv.mod_revision ?? 0) - 1n));
    } catch (error) {
      if (error instanceof GatewayError && error.message.includes("compacted"))
        return { versions, isCompacted: true };
      throw error;
    }
  }
  return { versions, isCompacted: false };
}
