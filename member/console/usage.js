// Arranges a usage response as a tree, and finds the prefix that fills the store.

import { fromBase64 } from "./bytes.js";
import { number } from "./format.js";

const OUTLINE_CHILDREN_MAX = 5;

/**
 * @typedef {object} Branch
 * @property {Bytes} prefix
 * @property {number} depth
 * @property {number} keys
 * @property {number} live In bytes.
 * @property {number} history In bytes.
 * @property {number} bytes The sum of both.
 * @property {Branch[]} children Largest first.
 */

/** @param {PrefixUsage} usage @returns {Branch} */
function branchOf(usage) {
  const [live, history] = [number(usage.live_bytes), number(usage.history_bytes)];
  return {
    prefix: fromBase64(usage.prefix),
    depth: usage.depth ?? 0,
    keys: number(usage.keys),
    live,
    history,
    bytes: live + history,
    children: [],
  };
}

/** @param {UsageResponse} response */
export function treeOf({ total = {}, prefixes = [] }) {
  const root = branchOf(total);
  const branches = prefixes.map(branchOf);
  // In key order, a prefix's parent is the last one seen on the level above.
  const path = [root];
  for (const branch of branches) {
    path[branch.depth - 1]?.children.push(branch);
    path[branch.depth] = branch;
  }
  for (const branch of [root, ...branches]) branch.children.sort((a, b) => b.bytes - a.bytes);
  return root;
}

/**
 * Each child of `branch`, followed by its own. Below the first level only the largest are taken, so
 * that one prefix does not push the others off the screen.
 * @param {Branch} branch @returns {Branch[]}
 */
export function outlineOf(branch) {
  const children =
    branch.depth === 0 ? branch.children : branch.children.slice(0, OUTLINE_CHILDREN_MAX);
  return children.flatMap((child) => [child, ...outlineOf(child)]);
}

/** The bytes of `branch` that are in none of its listed children. @param {Branch} branch */
export function remainderOf(branch) {
  const live = branch.children.reduce((rest, child) => rest - child.live, branch.live);
  const bytes = branch.children.reduce((rest, child) => rest - child.bytes, branch.bytes);
  return { live, bytes };
}

/**
 * The deepest prefix with over half of all bytes. If that one is merely the beginning of every
 * key, or if there is none, the largest prefix below it.
 * @param {Branch} root @param {"bytes" | "live"} measure
 */
export function culpritOf(root, measure = "bytes") {
  let branch = root;
  for (;;) {
    const [largest] = branch.children.toSorted((a, b) => b[measure] - a[measure]);
    if (!largest) return branch === root ? undefined : branch;
    if (largest[measure] * 2 <= root[measure])
      return branch === root || branch[measure] === root[measure] ? largest : branch;
    branch = largest;
  }
}
