// Logins, restricted users and keyspaces.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

export function access(fixture) {
  const { cluster } = fixture;

  it("logs in and out", async (t) => {
    const tab = await Tab.open(t, fixture, { user: null });
    await tab.logIn("root", "wrong");
    await tab.expectText(tab.page.getByRole("alert"), "The user name or the password is wrong.");
    await tab.expectAccessible();
    await tab.screenshot("login");
    await tab.logIn("root");
    await tab.expectText(tab.health, /^Healthy/);
    await tab.expectColumn("Members", 1, ["Up", "Up", "Up"]);
    assert.deepEqual(await tab.page.context().cookies(), []);
    assert.doesNotMatch(
      await tab.page.evaluate(() => JSON.stringify([sessionStorage, localStorage])),
      /root-password/,
    );
    await tab.button("Log out").click();
    await tab.button("Log in").waitFor();
    assert.equal(await tab.page.evaluate(() => sessionStorage.length), 0);
  });

  it("logs out of every tab and keyspace, and ends their tokens on every member", async (t) => {
    await cluster.ctl("keyspace", "create", "sessions");
    await cluster.put("logout/key", "on the screen");
    const url = `${cluster.members[0].url}/ui/`;
    const first = await Tab.open(t, fixture);
    const tokens = [];
    const noteToken = async (tab, keyspace = "") => {
      await tab.health.waitFor();
      const login = await tab.page.evaluate((key) => sessionStorage[key], `login/${keyspace}`);
      tokens.push({ keyspace, token: JSON.parse(login).token });
    };
    await noteToken(first);
    await first.button("sessions").click();
    await first.logIn("root");
    await noteToken(first, "sessions");
    const [second, absent] = [
      await first.openBeside(cluster, url),
      await first.openBeside(cluster, url),
    ];
    for (const tab of [second, absent]) {
      await tab.logIn("root");
      await noteToken(tab);
    }
    await second.openKey("logout/", "key");
    await second.expectValue("on the screen");
    await absent.page.goto("about:blank");

    await first.button("Log out").click();
    for (const tab of [first, second]) await tab.button("Log in").waitFor();
    await second.expectAbsent("on the screen");
    await absent.page.goBack({ waitUntil: "commit" });
    await absent.button("Log in").waitFor();
    for (const member of cluster.members) {
      for (const login of tokens) {
        await eventually(async () => {
          const response = await cluster.open("insight/overview", {}, { member, ...login });
          assert.equal(response.resume().statusCode, 401);
        });
      }
    }
    // The next login lasts, and root's other token is as valid as before.
    await second.logIn("root");
    await second.expectText(second.health, /^Healthy/);
    await cluster.call("insight/overview");
    await cluster.ctl("keyspace", "drop", "sessions", "--yes");
  });

  it("says so if a logout has not reached the member", async (t) => {
    const tab = await Tab.open(t, fixture);
    await tab.page.route("**/insight/logout", (route) => route.abort());
    await tab.button("Log out").click();
    await tab.expectText(tab.page.getByRole("alert"), /may still accept it.*cannot be reached/);
  });

  it("neither shows nor fetches the name of another tenant", async (t) => {
    for (const name of ["acme", "globex"])
      await cluster.ctl("keyspace", "create", name, "--max-keys=5");
    await cluster.addUser("tom", [["READ", "tom/", "tom0"]]);
    for (const [user, keyspace, hidden] of [
      ["tom", "default", /acme|globex/],
      ["root", "acme", /globex/],
    ]) {
      const tab = await Tab.open(t, fixture, { user: null });
      const bodies = [];
      tab.page.on("requestfinished", async (request) => {
        const response = await request.response().catch(() => undefined);
        bodies.push(await response?.text().catch(() => ""));
      });
      await tab.input("Keyspace").fill(keyspace);
      await tab.logIn(user);
      await eventually(async () => assert.equal((await tab.rows("Cores"))[0][2], keyspace));
      for (const page of ["Keys", "Space", "Load", "Leases", "Users", "Overview"]) {
        assert.doesNotMatch(await tab.page.content(), hidden);
        const polled = tab.page.waitForResponse(/\/v3\//);
        await tab.goTo(page);
        await polled;
      }
      assert.match(bodies.join(), /corestone_keyspace_core/);
      assert.equal(hidden.exec(bodies.join())?.[0], undefined);
      await tab.page.close();
    }
    for (const name of ["acme", "globex"]) await cluster.ctl("keyspace", "drop", name, "--yes");
  });

  it("opens a keyspace that is marked open without a login, and says so", async (t) => {
    await cluster.ctl("keyspace", "create", "events", "--open");
    const tab = await Tab.open(t, fixture, { user: null, fragment: "key=a&keyspace=events" });
    await tab.page.getByText("Authentication is off").waitFor();
    await tab.page.close();
    await cluster.ctl("keyspace", "drop", "events", "--yes");
  });

  it("keeps the place and the draft when the token ends, and no value when the permission does", async (t) => {
    await cluster.addUser("eve", [["READWRITE", "expiry/", "expiry0"]]);
    await cluster.put("expiry/key", "old");
    const tab = await Tab.open(t, fixture, { user: "eve" });
    await tab.openKey("expiry/", "key");
    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await tab.button("Edit").click();
    await tab.input("Value").fill("my draft");
    const { token } = JSON.parse(await tab.page.evaluate(() => sessionStorage["login/"]));
    const watchEnded = tab.page.waitForEvent("requestfailed", (it) => it.url().endsWith("/watch"));
    // A change of the password ends the user's tokens.
    await cluster.call("auth/user/changepw", { name: "eve", password: "eve-password" });
    await tab.page.getByText("Your login has expired").waitFor();
    await watchEnded;
    await assert.rejects(cluster.get("expiry/key", { token }), /invalid auth token/);
    await tab.logIn("eve");
    await tab.button("Review").click();
    await tab.button("Save").click();
    await tab.expectValue("my draft");
    await cluster.put("expiry/key", "the watch goes on");
    await tab.expectValue("the watch goes on");

    const permission = { key: base64("expiry/"), range_end: base64("expiry0") };
    await cluster.call("auth/role/revoke", { role: "eve", ...permission });
    await tab.expectText(tab.region("Key list"), /0 keys that you may read/);
    await tab.expectAbsent("the watch goes on");
  });

  it("shows a restricted user only what it may read", async (t) => {
    await cluster.addUser("ann", [
      ["READWRITE", "team/a/", "team/a0"],
      ["READ", "team/c/1"],
      ["READ", "team/c/3"],
    ]);
    await cluster.putAll(
      ["team/a/1", "team/a/2", "team/secret/1", "team/c/1", "team/c/2secret", "team/c/3"].map(
        (key) => [key, "v"],
      ),
    );
    const tab = await Tab.open(t, fixture, { user: "ann" });
    const expectNoSecret = async () => assert.doesNotMatch(await tab.page.content(), /secret/);

    await tab.browse("team/");
    await tab.expectColumn("Keys", 0, ["a/", "c/"]);
    await tab.expectColumn("Keys", 1, ["2 keys", "2 keys"]);
    await tab.expectText(tab.region("Key list"), /4 keys that you may read/);
    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await cluster.put("team/secret/1", "w");
    await cluster.put("team/c/3", "w");
    await tab.expectColumn("Changes", 1, ["team/c/3"]);

    await tab.openKey("team/a/", "1");
    await tab.follow("key=team/c/1");
    await tab.expectText(tab.details, /do not let you change this key/);
    for (const action of ["Edit", "Delete"]) assert.equal(await tab.button(action).count(), 0);
    await tab.button("New key").click();
    await tab.input("Key").fill("team/c/3");
    await tab.button("Review").click();
    await tab.expectText(tab.dialog.getByRole("alert"), /do not let you change this key/);
    await tab.button("Cancel").click();
    await expectNoSecret();

    await tab.goTo("Space");
    await tab.expectText(tab.region("What takes the space"), /4 keys that you may read/);
    await expectNoSecret();
    await tab.goTo("Load");
    await tab.page.getByText("Only your own requests are counted").waitFor();
    await tab.expectColumn("Users", 0, ["ann"]);
    await expectNoSecret();
  });

  it("opens another keyspace with a login of its own", async (t) => {
    await cluster.ctl("keyspace", "create", "orders", "--max-keys=5");
    await cluster.ctl("--keyspace=orders", "put", "order/1", "tea");
    const tab = await Tab.open(t, fixture);
    await eventually(async () =>
      assert.deepEqual((await tab.rows("Keyspaces"))[0].slice(0, 3), ["orders", "Up", "1"]),
    );
    await eventually(async () => {
      const [, busy] = (await tab.rows("Cores")).find((row) => row[2].includes("orders"));
      assert.match(busy, /\d.*%/);
    });
    const showsLimit = async () => {
      const row = (await tab.rows("Use of limits"))[1];
      assert.deepEqual(row.slice(0, 4), ["orders", "All", "keys", "1 of 5"]);
    };
    await eventually(showsLimit);
    await tab.button("orders").click();
    await tab.logIn("root");
    await tab.expectText(tab.health, /^Healthy/);
    await tab.expectColumn("Members", 1, ["Up", "Up", "Up"]);
    await eventually(showsLimit);
    await tab.goTo("Keys");
    await tab.expectColumn("Keys", 0, ["order/"]);
    await tab.button("Leave keyspace").click();
    await eventually(async () =>
      assert.ok((await tab.rows("Keys")).some(([name]) => name === "proxied/")),
    );
    await cluster.ctl("keyspace", "drop", "orders", "--yes");
  });
}
