// Logins, restricted users and keyspaces.

import assert from "node:assert/strict";
import { it } from "node:test";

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

  it("keeps the place and the draft when the token expires", async (t) => {
    await cluster.addUser("eve", [["READWRITE", "expiry/", "expiry0"]]);
    await cluster.put("expiry/key", "old");
    const tab = await Tab.open(t, fixture, { user: "eve" });
    await tab.openKey("expiry/", "key");
    await tab.button("Edit").click();
    await tab.input("Value").fill("my draft");
    // A change of the password ends the user's tokens.
    await cluster.call("auth/user/changepw", { name: "eve", password: "eve-password" });
    await tab.page.getByText("Your login has expired").waitFor();
    await tab.logIn("eve");
    await tab.button("Review").click();
    await tab.button("Save").click();
    await tab.expectValue("my draft");
    await cluster.put("expiry/key", "the watch goes on");
    await tab.expectValue("the watch goes on");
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

    await tab.openKey("team/c/", "1");
    await tab.button("Delete").click();
    await tab.button("Delete", tab.dialog).click();
    await tab.expectText(tab.dialog.getByRole("alert"), /permission denied/);
    await tab.button("Cancel").click();
    assert.ok(await cluster.get("team/c/1"));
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
      assert.ok((await tab.rows("Keys")).some(([name]) => name === "foreign")),
    );
    await cluster.ctl("keyspace", "drop", "orders", "--yes");
  });
}
