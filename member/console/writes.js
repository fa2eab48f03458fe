// Writes a key by compare-and-swap. These are the console's only writes.

import { GatewayError } from "./gateway.js";
import { call } from "./login.js";

/** The status codes Canceled, Unknown, DeadlineExceeded and Unavailable, and no response at all. */
const UNCERTAIN_CODES = [1, 2, 4, 14, undefined];
const attempts = new EventTarget();

/** The write may or may not have been made. */
export class UnknownOutcome extends Error {}

/** Calls the listener after each attempt to write, because even a failed one shows that the page may be stale. @param {() => void} listener @param {AbortSignal} signal */
export function onWrite(listener, signal) {
  attempts.addEventListener("write", listener, { signal });
}

/**
 * Puts or deletes the key, unless it has changed since `base` was read. A put keeps the key's lease.
 * @param {Bytes} key
 * @param {KeyValue | undefined} base Undefined if the key must not exist.
 * @param {Bytes | undefined} value Undefined to delete.
 * @returns {Promise<{succeeded: boolean, current?: KeyValue}>} After a failure, the key as it is now.
 */
export async function compareAndSwap(key, base, value) {
  const named = { key: btoa(key) };
  const write =
    value === undefined
      ? { request_delete_range: named }
      : { request_put: { ...named, value: btoa(value), ignore_lease: base !== undefined } };
  try {
    const { succeeded = false, responses } = await call("kv/txn", {
      compare: [
        { ...named, target: "MOD", result: "EQUAL", mod_revision: base?.mod_revision ?? "0" },
      ],
      success: [write],
      failure: [{ request_range: named }],
    });
    return { succeeded, current: responses?.[0]?.response_range?.kvs?.[0] };
  } catch (error) {
    if (!(error instanceof GatewayError && UNCERTAIN_CODES.includes(error.code))) throw error;
    throw new UnknownOutcome(
      `It is not known whether the change was made. Trying again is safe. ${error.message}`,
      { cause: error },
    );
  } finally {
    attempts.dispatchEvent(new Event("write"));
  }
}
