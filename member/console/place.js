// Keeps the user's place in the browser's history, so that Back and Reload work.
//
// Invariant: only the open key and its revision are in the URL. See links.js.

import { folderOf } from "./intervals.js";
import { linkTo, linkedTarget } from "./links.js";
import { keyspace } from "./session.js";

/**
 * @typedef {object} Place
 * @property {"Overview" | "Keys" | "Leases" | "Users" | "Space" | "Load"} page
 * @property {Bytes} [prefix]
 * @property {Bytes} [key] The open key.
 * @property {Int64} [revision] At which the open key is shown. The default is the newest.
 * @property {Bytes} [search] Words that each listed key contains.
 * @property {Int64} [lease] The open lease.
 * @property {Bytes[]} [starts] The first key of each page of the list after the first, up to the present one.
 * @property {boolean} [isFlat] The list has no folders.
 * @property {number} [depth]
 */

/** @returns {Place} */
export function currentPlace() {
  if (history.state?.page) return history.state;
  const target = linkedTarget();
  return target ? placeOfKey(target.key, target.revision) : { page: "Overview" };
}

/** @param {Bytes} key @param {Int64} [revision] @returns {Place} */
export function placeOfKey(key, revision) {
  return { page: "Keys", prefix: folderOf(key), key, revision };
}

/** Returns undefined for a place that has no link. @param {Place} place */
export function urlOf({ key, revision }) {
  return key ? linkTo({ key, revision, keyspace }) : undefined;
}

/** @param {Place} place */
export function go(place) {
  history.pushState(place, "", urlOf(place) ?? location.pathname);
  dispatchEvent(new PopStateEvent("popstate"));
}

/** @param {() => void} listener @param {AbortSignal} [signal] */
export function onMove(listener, signal) {
  addEventListener("popstate", listener, { signal });
}
