// Finds out what the user may write, so that the console offers nothing that the member would refuse.

import { fromBase64 } from "./bytes.js";
import { fromRange, intersect, isEmpty, readableWithin } from "./intervals.js";
import { call } from "./login.js";

/** @import { Options } from "./gateway.js" */

/** @param {string} name @param {Options} options */
export async function rolesOf(name, options) {
  return (await call("auth/user/get", { name }, options)).roles ?? [];
}

/** @param {string} role @param {Options} options */
export async function grantsOf(role, options) {
  return (await call("auth/role/get", { role }, options)).perm ?? [];
}

/** @param {string} user @param {Interval[]} intervals */
async function mayWriteSome(user, intervals) {
  const options = { timeoutMs: 3000 };
  for (const role of await rolesOf(user, options)) {
    for (const { permType = "READ", key, range_end } of await grantsOf(role, options)) {
      const granted = fromRange(fromBase64(key), fromBase64(range_end));
      if (permType !== "READ" && intervals.some((it) => !isEmpty(intersect(it, granted))))
        return true;
    }
  }
  return false;
}

/**
 * Why the user cannot write the key, or an empty string. The console's writes also read their key.
 * @param {OverviewResponse} overview @param {Bytes} [key] Without one, any key will do.
 */
export async function whyUnwritable(overview, key) {
  if (overview.is_standby) return "This is a standby, so change keys at its source.";
  if (overview.policy?.is_read_only) return "This keyspace is read-only.";
  if (overview.is_root) return "";
  const intervals = readableWithin(overview, "").map((interval) =>
    key === undefined ? interval : intersect(interval, fromRange(key)),
  );
  // If the roles cannot be read, the member decides.
  if (await mayWriteSome(overview.user ?? "", intervals).catch(() => true)) return "";
  return `Your roles do not let you change ${key === undefined ? "any" : "this"} key.`;
}

/** A text that changes with what the user may see and do. @param {OverviewResponse} overview */
export function rightsIn({ user, is_root, readable, is_standby, policy }) {
  return JSON.stringify([user, is_root, readable, is_standby, policy?.is_read_only]);
}
