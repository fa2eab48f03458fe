// Starts the console: the header, the health banner, and the page that the user is on.
//
// The console consists of ES modules with JSDoc types. It has no libraries and no build step.
// member/src/driver/console.rs lists the files that are embedded in the server, so add a new file
// there, and rebuild the server after every change. The first command below builds
// target/debug/corestone, and the second lints and tests the console:
//
//   cargo test --workspace --no-run --test bootstrap
//   tests/console/run.sh

import { h, update } from "./dom.js";
import { send } from "./gateway.js";
import { judge, memberName } from "./health.js";
import { keysPage } from "./keys.js";
import { leasesPage } from "./leases.js";
import { linkTo, linkedTarget } from "./links.js";
import { loadPage } from "./load.js";
import { call, followLogout, logOut } from "./login.js";
import { Monitor } from "./monitor.js";
import { overviewPage } from "./overview.js";
import { currentPlace, go, onMove } from "./place.js";
import { rightsIn } from "./rights.js";
import { credentials, forgetCredentials, keyspace, openKeyspace } from "./session.js";
import { needsShard, shardOf } from "./shards.js";
import { spacePage } from "./space.js";
import { usersPage } from "./users.js";
import { badge, button, failure, link, nameText } from "./widgets.js";

const PAGES = {
  Overview: overviewPage,
  Keys: keysPage,
  Space: spacePage,
  Load: loadPage,
  Leases: leasesPage,
  Users: usersPage,
};
const PAGE_NAMES = /** @type {(keyof typeof PAGES)[]} */ (Object.keys(PAGES));

/** @param {Monitor} monitor */
function banner({ reading, previous }) {
  const { level, title, sentences } = judge(reading, previous);
  const others = reading.error ? reading.probes.filter((probe) => probe.origin) : [];
  const consoles = others.map(({ member, origin }) => [
    " ",
    h("a", { href: `${origin}/ui/` }, "Open the console of ", nameText(memberName(member))),
  ]);
  return h(
    "p",
    { class: `health ${level}` },
    h("strong", {}, title),
    " ",
    h("span", {}, nameText(sentences.join(" ")), consoles),
  );
}

/** @param {Monitor} monitor */
function identity({ reading: { overview } }) {
  return [
    keyspace && [
      badge("accent", `Keyspace ${keyspace}`),
      link("Leave keyspace", () => openKeyspace("")),
    ],
    overview.user
      ? [h("span", { class: "user" }, nameText(overview.user)), button("Log out", logOut)]
      : badge("neutral", "Authentication is off"),
  ];
}

/** @param {Monitor} monitor */
function showConsole(monitor) {
  const tabs = h("nav", { "aria-label": "Pages" });
  const account = h("div", { class: "account" });
  const health = h("div", { role: "status", "aria-label": "Health" });
  const main = h("main");
  const brand = h("div", { class: "brand" }, h("img", { src: "icon.svg", alt: "" }), "corestone");
  document.body.replaceChildren(
    h("header", {}, h("div", { class: "masthead" }, brand, tabs, account), health),
    main,
  );
  monitor.subscribe(() => {
    update(health, banner(monitor));
    update(account, identity(monitor));
  });

  let shown = { page: "", rights: "", controller: new AbortController() };
  const showPage = () => {
    const { page } = currentPlace();
    const rights = rightsIn(monitor.reading.overview);
    // A page follows the moves within itself. With other rights it begins again, so that nothing stays
    // on the screen that the user may no longer read.
    if (page === shown.page && rights === shown.rights) return;
    shown.controller.abort();
    shown = { page, rights, controller: new AbortController() };
    document.title = `${page} · ${location.host} · corestone`;
    update(
      tabs,
      PAGE_NAMES.map((name) =>
        button(name, () => go({ page: name }), { "aria-current": name === page && "page" }),
      ),
    );
    const heading = h("h1", { class: "unseen", tabindex: -1 }, page);
    const hadFocus = main.contains(document.activeElement);
    main.replaceChildren(heading, PAGES[page](monitor, shown.controller.signal));
    if (hadFocus) heading.focus();
  };
  onMove(showPage);
  monitor.subscribe(showPage);
}

/** Goes from a sharded keyspace to the shard of the linked key, or else to the first one. */
async function openShard() {
  const target = linkedTarget();
  const shard = target && (await shardOf(target.key));
  if (!shard) return openKeyspace(`${keyspace}/0`);
  history.replaceState(null, "", linkTo({ ...target, keyspace: shard }));
  location.reload();
}

/** Without a quorum there is no response, and the console starts all the same. */
function isAuthenticationOff() {
  return send("auth/status", {}, { isAnonymous: true, timeoutMs: 1500 }).then(
    ({ enabled }) => !enabled,
    () => false,
  );
}

async function start() {
  if (followLogout()) return;
  // The second event is for a page that returns from the browser's cache.
  for (const event of ["storage", "pageshow"]) addEventListener(event, followLogout);
  // A token from before authentication was turned off would be refused.
  if (credentials() && (await isAuthenticationOff())) forgetCredentials(keyspace);
  const monitor = new Monitor(await call("insight/overview", {}));
  await monitor.poll();
  showConsole(monitor);
  monitor.run();
}

start().catch(async (error) => {
  if (keyspace && needsShard(error)) return openShard();
  const actions = h(
    "div",
    { class: "row" },
    button("Try again", () => location.reload()),
    keyspace && button("Leave keyspace", () => openKeyspace("")),
  );
  document.body.replaceChildren(
    h("main", { class: "stack" }, h("h1", {}, "The console cannot start"), failure(error), actions),
  );
});
