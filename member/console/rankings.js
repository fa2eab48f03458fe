// Presents the merged load: its cause in words, the rankings, and what is slow.

import { fromBase64 } from "./bytes.js";
import { h } from "./dom.js";
import { count, duration, number, percent, plural, rounded, size } from "./format.js";
import { bar, card, excerpt, findings, keyText, nameText, table } from "./widgets.js";

/** @import { Measure, Rate } from "./top.js" */
/** @typedef {ReturnType<typeof import("./top.js").merge>} Merged */

const ROWS_MAX = 8;
/** Below these rates per second, the console's own polling would be named as the cause. */
const IDLE_RATE = 10;
const IDLE_BYTES = 1 << 20;
/** A member reports only the beginning of a longer key. */
const KEY_BYTES_MAX = 128;

/** @param {Bytes} key */
function reportedKey(key) {
  return excerpt(key, KEY_BYTES_MAX - 1);
}

/** @param {Merged} load @param {"requests" | "bytes"} measure @param {string} scope */
function busiest({ total, clients, hosts, users, prefixes, keys }, measure, scope) {
  if (total.requests < IDLE_RATE && total.bytes < IDLE_BYTES)
    return [`There is almost no load${scope}.`];
  /** @param {Rate} rate */
  const shareOf = (rate) => Math.min(rate[measure] / total[measure] || 0, 1);
  /** @param {Rate} rate */
  const part = (rate) => [h("strong", {}, percent(shareOf(rate))), ` of the ${measure}`];
  const [client, host, user, prefix, key] = [clients, hosts, users, prefixes, keys].map((rates) =>
    rates.at(0),
  );
  const source = () => {
    if (client && shareOf(client) > 0.5)
      return ["The client ", keyText(client.name), " makes ", part(client), "."];
    if (host && shareOf(host) > 0.5)
      return [
        "The host ",
        keyText(host.name),
        " makes ",
        part(host),
        ", over several connections.",
      ];
    return (
      host && [
        "The load is spread. The busiest host is ",
        keyText(host.name),
        ", with ",
        part(host),
        ".",
      ]
    );
  };
  return [
    source(),
    user && shareOf(user) > 0.5 && ["The user ", keyText(user.name), " makes ", part(user), "."],
    prefix && ["The busiest prefix is ", reportedKey(prefix.name), ", with ", part(prefix), "."],
    key &&
      shareOf(key) > 0.2 &&
      (key.name.length < KEY_BYTES_MAX
        ? ["The key ", keyText(key.name), " alone gets ", part(key), "."]
        : ["The keys ", reportedKey(key.name), " get ", part(key), "."]),
  ];
}

/** @param {Merged} load */
function slowest({ clients, methods, prefixes }) {
  const lists = { client: clients, method: methods, prefix: prefixes };
  return Object.entries(lists).map(([noun, rates]) => {
    const rate = rates.at(0);
    return (
      rate && [
        `The slowest ${noun} is `,
        keyText(rate.name),
        ", with a mean of ",
        h("strong", {}, duration(rate.latency)),
        ".",
      ]
    );
  });
}

/** @param {Merged} load @param {Measure} measure @param {string} scope Which requests were counted. */
export function conclusions(load, measure, scope) {
  const { total, slowWatchers } = load;
  return findings("What causes the load", [
    ...(measure === "latency" ? slowest(load) : busiest(load, measure, scope)),
    slowWatchers.length > 0 && [
      h("strong", {}, plural(slowWatchers.length, "watcher")),
      " cannot keep up.",
    ],
    [
      `In all, ${rounded(total.requests)} requests and ${size(total.bytes)} per second${scope}, with a mean latency of ${duration(total.latency)}.`,
      total.errors > 0 && ` ${percent(total.errors / total.requests)} of the requests fail.`,
    ],
  ]);
}

/** @param {Merged} load @param {Measure} measure */
export function rankings(load, measure) {
  /** @param {string} title @param {string} heading @param {Rate[]} rates */
  const ranking = (title, heading, rates, isKey = false) => {
    const whole = measure === "latency" ? rates[0]?.latency : load.total[measure];
    const rows = rates
      .slice(0, ROWS_MAX)
      .map((rate) => [
        [(isKey ? reportedKey : keyText)(rate.name), bar(rate[measure] / whole)],
        rounded(rate.requests),
        size(rate.bytes),
        h("span", { title: `At most ${duration(rate.slowest)}` }, duration(rate.latency)),
        rounded(rate.errors),
      ]);
    /** A phone shows only one of bytes and latency. @param {boolean} isKept */
    const classes = (isKept) => (isKept ? "number" : "number optional");
    return card(
      title,
      table(
        title,
        [
          [heading, "wide"],
          ["Req/s", "number"],
          ["Bytes/s", classes(measure !== "latency")],
          ["Latency", classes(measure === "latency")],
          ["Errors/s", "number optional"],
        ],
        rows,
        "None in this period.",
      ),
    );
  };
  return h(
    "div",
    { class: "pairs" },
    ranking("Clients", "Connection", load.clients),
    ranking("Prefixes", "Prefix", load.prefixes, true),
    ranking("Hosts", "Address", load.hosts),
    ranking("Keys", "Key", load.keys, true),
    ranking("Users", "User", load.users),
    ranking("Methods", "Method", load.methods),
    ranking("Members", "Member", load.members),
  );
}

/** @param {{client?: string, user?: string}} caller */
function callerOf({ client, user }) {
  return nameText(user ? `${user} at ${client}` : client);
}

/** @param {Merged} load */
export function slowLists({ slowWatchers, slowRequests }) {
  const watchers = slowWatchers
    .slice(0, 20)
    .map((watcher) => [
      [
        reportedKey(fromBase64(watcher.key)),
        watcher.range_end && [" to ", reportedKey(fromBase64(watcher.range_end))],
      ],
      callerOf(watcher),
      nameText(watcher.member),
      watcher.is_blocked ? "The client does not read" : "Catching up",
      count(watcher.revisions_behind),
    ]);
  const requests = slowRequests
    .slice(0, 20)
    .map((request) => [
      [nameText(request.method), " ", reportedKey(fromBase64(request.key))],
      callerOf(request),
      nameText(request.member),
      request.code ? `Failed with code ${request.code}` : "OK",
      `${duration(Math.max(1, Math.round(number(request.age_ms) / 1000)))} ago`,
      duration(number(request.latency_us) / 1e6),
    ]);
  return [
    card(
      "Slow watchers",
      table(
        "Slow watchers",
        [
          ["Keys", "wide"],
          ["Client", "wrapped"],
          ["Member", "optional"],
          ["Reason", "optional"],
          ["Revisions behind", "number"],
        ],
        watchers,
        "Every watcher keeps up.",
      ),
    ),
    card(
      "Last slow requests",
      table(
        "Last slow requests",
        [
          ["Request", "wide"],
          ["Client", "wrapped"],
          ["Member", "optional"],
          ["Result", "optional"],
          ["Ended", "number optional"],
          ["Took", "number"],
        ],
        requests,
        "No request was slow.",
      ),
    ),
  ];
}
