// Follows the advice of the Load and Space pages, at one member with a quota of 16 MiB.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

const FILLING_PUTS_MAX = 100;

export function advice(fixture) {
  const { cluster } = fixture;

  it("says which keyspace it counts, and leads to the load of another", async (t) => {
    await cluster.ctl("keyspace", "create", "orders");
    const keyspace = "orders";
    const token = await eventually(() => cluster.tokenOf("root", { keyspace }));
    const tab = await Tab.open(t, fixture);
    await tab.expectText(tab.region("Throughput"), /Only the keyspace default/);
    await tab.goTo("Load");
    let puts = 0;
    await eventually(async () => {
      for (const end = puts + 10; puts < end; puts++)
        await cluster.put(`session:${puts}`, "", { keyspace, token });
      assert.match((await tab.rows("Keyspaces")).join(), /^orders,[1-9]/);
    });
    const load = tab.region("What causes the load");
    await tab.expectText(load, /almost no load in the keyspace default\./);
    await tab.button("orders").click();
    await tab.logIn("root");
    await eventually(async () => {
      await cluster.put(`session:${puts++}`, "", { keyspace, token });
      assert.match(
        await load.textContent(),
        /busiest prefix is session:,.* in the keyspace orders/,
      );
    });
    await tab.page.close();
    await cluster.ctl("keyspace", "drop", keyspace, "--yes");
  });

  it("brings writes back with the commands of one measurement", async (t) => {
    await cluster.putAll(["/registry/a/1", "/registry/b/1", "kept"].map((key) => [key, "tiny"]));
    const value = "x".repeat(250_000);
    await assert.rejects(async () => {
      for (let n = 0; n < FILLING_PUTS_MAX; n++) await cluster.put(`/logs/debug/${n}`, value);
    }, /database space exceeded/);
    const { header } = await cluster.call("maintenance/status");
    await cluster.call("kv/compaction", { revision: header.revision, physical: true });

    const tab = await Tab.open(t, fixture);
    await tab.expectText(tab.health, /^Unhealthy Alarm NOSPACE/);
    await tab.goTo("Space");
    const commands = await tab.commands();
    await tab.expectText(tab.group("Live data"), /\/logs\/debug\/ has \d+ keys/);
    await tab.expectLayouts("space-full");
    for (const command of commands) await cluster.paste(command);
    await cluster.put("written again", value);
    const everything = { key: base64("\0"), range_end: base64("\0"), count_only: true };
    assert.equal((await cluster.call("kv/range", everything)).count, "4");
  });

  it("finds a prefix that ends in a colon, and deletes nothing that is not asked for", async (t) => {
    const hostile = "x';echo${IFS}'/";
    await cluster.putAll([
      [`${hostile}1`, ""],
      ...Array.from({ length: 1000 }, (_, n) => [`session:${n}`, "s".repeat(600)]),
    ]);
    const tab = await Tab.open(t, fixture);
    await tab.goTo("Space");
    await tab.expectText(tab.region("What takes the space"), /spacesession: holds \d+%/);
    assert.deepEqual(await tab.commands(tab.group("Live data")), []);
    for (const [prefix, expected] of [
      ["session:", /has 1,000 keys.* del --prefix -- 'session:'$/],
      [hostile, /quote it yourself.* del --prefix -- PREFIX$/],
      ["/", /offers no command\.$/],
    ]) {
      await tab.enterPrefix(prefix);
      await tab.expectText(tab.group("Live data"), expected);
    }
  });
}
