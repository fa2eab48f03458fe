// The Users page: each user's roles, and each role's permissions.

import { fromBase64, fromText } from "./bytes.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { prefixEnd } from "./intervals.js";
import { call } from "./login.js";
import { pagedCard } from "./paged.js";
import { go } from "./place.js";
import { grantsOf, rolesOf } from "./rights.js";
import { badge, caution, chips, keyText, link, note, shardNote } from "./widgets.js";

/** @import { Options } from "./gateway.js" */

const PERMISSIONS_MAX = 100;
const ACCESS = { READ: "Read", WRITE: "Write", READWRITE: "Read and write" };

/** @param {string} name */
function shortName(name) {
  return keyText(fromText(name));
}

/** @param {Permission} permission */
function scopeOf({ key, range_end }) {
  const [start, end] = [fromBase64(key), fromBase64(range_end)];
  if (end === "") return ["the key ", keyText(start)];
  if (end === "\0") return start <= "\0" ? "all keys" : ["all keys from ", keyText(start)];
  if (end !== prefixEnd(start)) return ["from ", keyText(start), " to before ", keyText(end)];
  return ["the prefix ", link(keyText(start), () => go({ page: "Keys", prefix: start }))];
}

/** @param {string} role @param {Options} options */
async function permissionsOf(role, options) {
  if (role === "root") return "Everything, including the cluster's administration";
  const perm = await grantsOf(role, options);
  return [
    perm
      .slice(0, PERMISSIONS_MAX)
      .map((permission) =>
        h(
          "div",
          { class: "permission" },
          badge("neutral", ACCESS[permission.permType ?? "READ"]),
          " ",
          scopeOf(permission),
        ),
      ),
    perm.length === 0 && note("No permissions"),
    perm.length > PERMISSIONS_MAX &&
      note(`and ${count(perm.length - PERMISSIONS_MAX)} more, which corestone ctl role get lists`),
  ];
}

/** @param {import("./monitor.js").Monitor} monitor @param {AbortSignal} signal */
export function usersPage(monitor, signal) {
  const { user = "", is_root, is_standby } = monitor.reading.overview;
  const users = pagedCard(
    {
      title: "Users",
      noun: "user",
      columns: [
        ["User", "wrapped"],
        ["Roles", "wide"],
      ],
      empty: "Add one with corestone ctl user add.",
      list: async (options) =>
        is_root ? ((await call("auth/user/list", {}, options)).users ?? []) : [user],
      row: async (name, options) => [
        shortName(name),
        chips("Roles", await rolesOf(name, options), shortName),
      ],
    },
    signal,
  );
  const roles = pagedCard(
    {
      title: "Roles",
      noun: "role",
      columns: [
        ["Role", "wrapped"],
        ["Permissions", "wide"],
      ],
      empty: "A user without a role can read no key.",
      list: async (options) =>
        is_root
          ? ((await call("auth/role/list", {}, options)).roles ?? [])
          : rolesOf(user, options),
      row: async (role, options) => [shortName(role), await permissionsOf(role, options)],
    },
    signal,
  );
  return h(
    "div",
    { class: "stack" },
    !user &&
      caution(
        "Every client can read and write every key. Roles apply only after corestone ctl auth enable.",
      ),
    !is_root && note("Without the role root, you see only your own user and roles."),
    is_standby && note("A standby copies its users and roles. Change them at its source."),
    shardNote(),
    h("div", { class: "pairs" }, users, roles),
  );
}
