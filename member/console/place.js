// Keeps the user's place in the browser's history, so that Back and Reload work.
//
// Invariant: the place is never in the URL, so a link from elsewhere cannot choose what the console
// reads.

/**
 * @typedef {object} Place
 * @property {"Overview" | "Keys" | "Space" | "Load"} page
 * @property {Bytes} [prefix]
 * @property {Bytes} [key] The open key.
 * @property {Bytes[]} [starts] The first key of each page of the list after the first, up to the present one.
 * @property {boolean} [isFlat] The list has no folders.
 * @property {number} [depth]
 */

/** @returns {Place} */
export function currentPlace() {
  return history.state?.page ? history.state : { page: "Overview" };
}

/** @param {Place} place */
export function go(place) {
  history.pushState(place, "");
  dispatchEvent(new PopStateEvent("popstate"));
}

/** @param {() => void} listener @param {AbortSignal} [signal] */
export function onMove(listener, signal) {
  addEventListener("popstate", listener, { signal });
}
