// The Leases page: each lease, the time that it has left, and its keys.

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

/** How much is read and shown of a lease's keys. */
const IN_LIST = { bytesMax: 1 << 20, keysMax: 3 };
const ALONE = { bytesMax: 16 << 20, keysMax: 1000 };

/** @param {LeaseResponse} lease */
export function timeLeft({ TTL, grantedTTL }) {
  if (number(TTL) < 0) return "expired";
  return `${duration(number(TTL))} left of ${duration(number(grantedTTL))}`;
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

/** @param {Int64} ID @param {Options} options @param {typeof ALONE} bounds */
async function leaseRow(ID, options, { bytesMax, keysMax }) {
  const lease = await readLease(ID, { ...options, bytesMax });
  const name = link(h("span", { class: "key" }, hexId(ID)), () =>
    go({ page: "Leases", lease: ID }),
  );
  if (number(lease.TTL) < 0) return [name, "–", note("It has ended, or never existed.")];
  const keys = (lease.keys ?? []).map(fromBase64).sort();
  return [
    name,
    [timeLeft(lease), bar(number(lease.TTL) / number(lease.grantedTTL))],
    [
      keys.slice(0, keysMax).map((key) =>
        h(
          "div",
          {},
          placeLink(keyText(key), () => placeOfKey(key)),
        ),
      ),
      keys.length > keysMax && note(`and ${count(keys.length - keysMax)} more`),
      keys.length === 0 && note(lease.whyNoKeys ?? "No keys"),
    ],
  ];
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
    const leases = pagedCard(
      {
        title: "Leases",
        noun: "lease",
        columns: [["ID"], ["Time to live"], ["Keys", "wide"]],
        empty: "No client holds a lease.",
        list: lease ? async () => [lease] : listLeases,
        row: (id, options) => leaseRow(id, options, lease ? ALONE : IN_LIST),
      },
      nextSignal(),
    );
    content.replaceChildren(leases);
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
