// The Leases page: each lease, the time that it has left, and its keys.
//
// The times are read again and again, because a client may renew a lease. The list and the keys are
// not, because reading them counts towards the keyspace's limit of reads.

import { fromBase64 } from "./bytes.js";
import { h } from "./dom.js";
import { count, duration, hexId, number } from "./format.js";
import { TooLarge, isRefusal } from "./gateway.js";
import { call } from "./login.js";
import { pagedCard } from "./paged.js";
import { currentPlace, go, onMove, placeOfKey } from "./place.js";
import { successiveSignals } from "./tasks.js";
import {
  bar,
  button,
  field,
  form,
  keyText,
  link,
  note,
  placeLink,
  shardNote,
  textInput,
} from "./widgets.js";

/** @import { Options } from "./gateway.js" */

const REPEAT_MS = 2000;
/** How much is read and shown of a lease's keys. */
const IN_LIST = { bytesMax: 1 << 20, keysMax: 3 };
const ALONE = { bytesMax: 16 << 20, keysMax: 1000 };

/** @param {LeaseResponse} lease */
export function timeLeft({ TTL, grantedTTL }) {
  if (number(TTL) < 0) return "expired";
  return `${number(TTL) === 0 ? "under 1 s" : duration(number(TTL))} left of ${duration(number(grantedTTL))}`;
}

/** @param {Options} options */
async function listLeases(options) {
  try {
    const { leases = [] } = await call("lease/leases", {}, options);
    // The member's order changes with each renewal.
    return Array.from(BigInt64Array.from(leases, ({ ID }) => BigInt(ID)).sort(), String);
  } catch (cause) {
    const reason = isRefusal(cause, "permission denied")
      ? "Only a user that may read the keys of all leases can list them."
      : cause instanceof TooLarge && "There are too many leases to list.";
    if (!reason) throw cause;
    throw new Error(`${reason} Enter a lease's ID, or open one of its keys.`, { cause });
  }
}

/** @param {Int64} ID @param {Options} options @returns {Promise<LeaseResponse & {whyNoKeys?: string}>} */
async function readLease(ID, options) {
  try {
    return await call("lease/timetolive", { ID, keys: true }, options);
  } catch (error) {
    const whyNoKeys = isRefusal(error, "permission denied")
      ? "You may not read all of its keys."
      : error instanceof TooLarge && "It has too many keys to list here.";
    if (!whyNoKeys) throw error;
    return { ...(await call("lease/timetolive", { ID }, options)), whyNoKeys };
  }
}

/** What is shown of a lease's keys. @typedef {{first: Bytes[], total: number, whyNoKeys?: string}} Keys */

/** @param {Int64} ID @param {LeaseResponse} lease @param {Keys} keys */
function leaseRow(ID, lease, { first, total, whyNoKeys }) {
  return [
    link(h("span", { class: "key" }, hexId(ID)), () => go({ page: "Leases", lease: ID })),
    [timeLeft(lease), bar(number(lease.TTL) / number(lease.grantedTTL))],
    [
      first.map((key) =>
        h(
          "div",
          {},
          placeLink(keyText(key), () => placeOfKey(key)),
        ),
      ),
      total > first.length && note(`and ${count(total - first.length)} more`),
      total === 0 && note(whyNoKeys ?? "No keys"),
    ],
  ];
}

/** @param {Int64 | undefined} chosen The default is all leases. @param {AbortSignal} signal */
function leasesCard(chosen, signal) {
  const { bytesMax, keysMax } = chosen ? ALONE : IN_LIST;
  /** @type {Map<Int64, Keys>} */
  const known = new Map();
  return pagedCard(
    {
      title: "Leases",
      noun: "lease",
      columns: [["ID"], ["Time to live"], ["Keys", "wide"]],
      empty: chosen
        ? `The lease ${hexId(chosen)} has ended, or never existed.`
        : "Press Refresh to look for new leases.",
      repeatMs: REPEAT_MS,
      async list(options) {
        known.clear();
        return chosen ? [chosen] : listLeases(options);
      },
      async row(ID, options) {
        /** @type {Awaited<ReturnType<typeof readLease>>} */
        const lease = known.has(ID)
          ? await call("lease/timetolive", { ID }, options)
          : await readLease(ID, { ...options, bytesMax });
        const all = (lease.keys ?? []).map(fromBase64).sort();
        const { whyNoKeys } = lease;
        const keys = known.get(ID) ?? {
          first: all.slice(0, keysMax),
          total: all.length,
          whyNoKeys,
        };
        known.set(ID, keys);
        return number(lease.TTL) < 0 ? undefined : leaseRow(ID, lease, keys);
      },
    },
    signal,
  );
}

/** @param {import("./monitor.js").Monitor} monitor @param {AbortSignal} signal */
export function leasesPage(monitor, signal) {
  const input = textInput({
    class: "key",
    pattern: "-?[0-9a-fA-F]{1,16}",
    placeholder: "In hex",
    title: "Up to 16 hex digits",
    required: true,
  });
  const find = () => {
    const magnitude = BigInt(`0x${input.value.replace("-", "")}`);
    const id = BigInt.asIntN(64, input.value.startsWith("-") ? -magnitude : magnitude);
    go({ page: "Leases", lease: String(id) });
  };
  const content = h("div", { class: "stack records", tabindex: -1 });
  const nextSignal = successiveSignals(signal);

  function show() {
    const { page, lease } = currentPlace();
    if (page !== "Leases") return;
    input.value = lease ? hexId(lease) : "";
    if (content.contains(document.activeElement)) content.focus();
    content.replaceChildren(leasesCard(lease, nextSignal()));
  }
  onMove(show, signal);
  show();
  return h(
    "div",
    { class: "stack" },
    form(
      { class: "toolbar" },
      find,
      field("Lease ID", input),
      h("button", {}, "Find"),
      button("All leases", () => go({ page: "Leases" })),
    ),
    monitor.reading.overview.is_standby &&
      note("A standby shows each lease with its full time to live. Leases expire at its source."),
    shardNote(),
    content,
  );
}
