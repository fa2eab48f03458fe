// Merges the members' reports of their load. Each member counts only its own clients.

import { fromBase64, fromText } from "./bytes.js";
import { number } from "./format.js";

/**
 * The load that one prefix, key, client, user or method makes.
 * @typedef {object} Rate
 * @property {Bytes} name
 * @property {number} requests Per second.
 * @property {number} errors Per second.
 * @property {number} bytes Per second, in both directions.
 * @property {number} latency The mean, in seconds.
 * @property {number} slowest In seconds.
 */

/** @typedef {"requests" | "bytes" | "latency"} Measure */
/** @typedef {{member: string, top: TopResponse}} Report */

/** @param {Bytes} name @returns {Rate} */
function noLoad(name) {
  return { name, requests: 0, errors: 0, bytes: 0, latency: 0, slowest: 0 };
}

/** @param {Rate} rate @param {Load} load @param {number} seconds */
function add(rate, load, seconds = 1) {
  const requests = number(load.requests) / seconds;
  rate.requests += requests;
  rate.errors += number(load.errors) / seconds;
  rate.bytes += (number(load.request_bytes) + number(load.response_bytes)) / seconds;
  const weight = requests / rate.requests || 0;
  rate.latency += weight * (number(load.mean_latency_us) / 1e6 - rate.latency);
  rate.slowest = Math.max(rate.slowest, number(load.max_latency_us) / 1e6);
  return rate;
}

/** Every list is sorted by `measure`, largest first. @param {Report[]} reports @param {Measure} measure */
export function merge(reports, measure) {
  /** @param {Rate[]} rates */
  const sorted = (rates) =>
    rates.sort((a, b) => b[measure] - a[measure] || (a.name < b.name ? -1 : 1));
  /** @param {"prefixes" | "keys" | "clients" | "hosts" | "users" | "methods"} list */
  const merged = (list) => {
    /** @type {Map<Bytes, Rate>} */
    const rates = new Map();
    for (const { top } of reports) {
      for (const load of top[list] ?? []) {
        const name = fromBase64(load.name);
        rates.set(name, add(rates.get(name) ?? noLoad(name), load, top.seconds));
      }
    }
    return sorted([...rates.values()]);
  };
  return {
    total: reports.reduce((rate, { top }) => add(rate, top.total ?? {}, top.seconds), noLoad("")),
    members: sorted(
      reports.map(({ member, top }) => add(noLoad(fromText(member)), top.total ?? {}, top.seconds)),
    ),
    prefixes: merged("prefixes"),
    keys: merged("keys"),
    clients: merged("clients"),
    hosts: merged("hosts"),
    users: merged("users"),
    methods: merged("methods"),
    slowWatchers: reports
      .flatMap(({ member, top }) =>
        (top.slow_watchers ?? []).map((watcher) => ({ ...watcher, member })),
      )
      .sort((a, b) => number(b.revisions_behind) - number(a.revisions_behind)),
    slowRequests: reports
      .flatMap(({ member, top }) =>
        (top.slow_requests ?? []).map((request) => ({ ...request, member })),
      )
      .sort((a, b) => number(a.age_ms) - number(b.age_ms)),
    isRestricted: reports.some(({ top }) => top.is_restricted),
    isSampled: reports.some(({ top }) => top.is_sampled),
  };
}
