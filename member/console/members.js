// Asks each member of the cluster for its state.
//
// Invariant: the token goes only to the page's own origin and to advertised client URLs, and a
// response counts only if it comes from the member that was meant.

import { needsLogin, send } from "./gateway.js";

const TIMEOUT_MS = 1500;

/**
 * @typedef {object} Probe
 * @property {Member} member
 * @property {string} [origin] Where it responded, even with a refusal. Empty for the one that serves the page.
 * @property {StatusResponse} [status] Absent if it did not respond.
 * @property {OverviewResponse} [overview]
 * @property {boolean} [isTokenRefused]
 */

/** @param {string} hostname */
function isLoopback(hostname) {
  return /^(localhost|127(\.\d+){3}|0\.0\.0\.0|\[::1?\])$/.test(hostname);
}

/**
 * The member's origins that a page at `page` may call. The loopback address of a remote member
 * would be the operator's own machine, and a page with TLS sends nothing without it.
 * @param {Member} member @param {{protocol: string, hostname: string}} page
 */
export function originsOf(member, page) {
  return (member.clientURLs ?? [])
    .filter((url) => URL.canParse(url))
    .map((url) => new URL(url))
    .filter(
      (url) => url.protocol === "https:" || (url.protocol === "http:" && page.protocol === "http:"),
    )
    .filter((url) => !isLoopback(url.hostname) || isLoopback(page.hostname))
    .map((url) => url.origin);
}

/** Tries all of a member's origins at once. @param {Member} member @returns {Promise<Probe>} */
export async function probe(member) {
  /** @type {Probe} */
  let failed = { member };
  const attempts = originsOf(member, location).map(async (origin) => {
    const options = { origin, timeoutMs: TIMEOUT_MS };
    const status = await send("maintenance/status", {}, options).catch((error) => {
      if (needsLogin(error)) failed = { member, origin, isTokenRefused: true };
      throw error;
    });
    if (status.header.member_id !== member.ID) throw new Error("Another member has this URL.");
    // The status is worth showing even if this call fails.
    const overview = await send("insight/overview", {}, options).catch(() => undefined);
    return { member, origin, status, overview };
  });
  return Promise.any(attempts).catch(() => failed);
}
