// The Leases and Users pages and the Space page's commands, also in a shard and on a standby.

import assert from "node:assert/strict";
import { after, it } from "node:test";

import { Cluster } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { HOSTILE, HOSTILE_SHOWN } from "../support/objects.js";
import { Tab } from "../support/tab.js";

export function administration(fixture) {
  const { cluster } = fixture;
  const expectRow = (tab, table, name, expected) =>
    eventually(async () => {
      const row = (await tab.rows(table)).find(([first]) => first === name);
      assert.match(row.slice(1).join("|"), expected);
    });

  it("lists leases with their keys, and users with their permissions", async (t) => {
    await cluster.call("lease/grant", { ID: "9223372036854775807", TTL: 3600 });
    for (let ID = 1; ID <= 26; ID++) await cluster.call("lease/grant", { ID, TTL: 3600 });
    for (const name of "abcde") await cluster.put(`workers/${name}`, name, { lease: 1 });
    await cluster.put(HOSTILE, "", { lease: 2 });
    for (const name of "ab") await cluster.put(`long/${name.repeat(500_000)}`, "", { lease: 3 });
    await cluster.addUser("worker", [
      ["READWRITE", "workers/", "workers0"],
      ["READ", "x"],
      ["WRITE", "y1", "y5"],
    ]);
    await cluster.addUser(HOSTILE, [["READ", HOSTILE, "\0"]]);

    const tab = await Tab.open(t, fixture);
    await tab.goTo("Leases");
    await expectRow(tab, "Leases", "1", /left of 60 min\|workers\/aworkers\/bworkers\/cand 2 more/);
    await expectRow(tab, "Leases", "3", /too many keys/);
    await tab.expectOnlyText();
    await tab.expectLayouts("leases");
    await tab.button("Next").click();
    await tab.expectColumn("Leases", 0, ["1a", "7fffffffffffffff"]);
    await cluster.call("lease/revoke", { ID: 3 });
    await tab.goTo("Users");
    await expectRow(tab, "Users", "worker", /^worker$/);
    await expectRow(tab, "Roles", HOSTILE_SHOWN, /^Read all keys from <img/);
    await tab.expectOnlyText();
    await tab.expectLayouts("users");
  });

  it("shows a restricted user its own roles and leases", async (t) => {
    const tab = await Tab.open(t, fixture, { user: "worker", fragment: "key=workers/a" });
    await tab.button("1", tab.details).click();
    await tab.page.getByRole("link", { name: "workers/e" }).click();
    await tab.expectValue("e");
    await tab.goTo("Leases");
    await tab.expectText(tab.region("Leases"), /Only a user that may read the keys of all leases/);
    await tab.input("Lease ID").fill("2");
    await tab.button("Find").click();
    await expectRow(tab, "Leases", "2", /left of 60 min\|You may not read/);
    await tab.input("Lease ID").fill("abc");
    await tab.button("Find").click();
    await tab.expectText(tab.region("Leases"), /0 leases.*abc has ended, or never existed/);
    await tab.goTo("Users");
    await tab.expectColumn("Users", 0, ["worker"]);
    await tab.expectColumn("Roles", 1, [
      "Read and write the prefix workers/Read the key xWrite from y1 to before y5",
    ]);
    await tab.goTo("Space");
    await tab.expectText(tab.region("What to do"), /cover only the keys that you may read/);
    await tab.follow("key=forbidden");
    await tab.expectText(tab.details, /permission denied/);
  });

  it("counts a lease down until it has ended", async (t) => {
    const tab = await Tab.open(t, fixture);
    await tab.goTo("Leases");
    await cluster.call("lease/grant", { ID: 255, TTL: 100 });
    await cluster.put("brief", "", { lease: 255 });
    await tab.input("Lease ID").fill("ff");
    await tab.button("Find").click();
    await tab.expectColumn("Leases", 0, ["ff"]);
    const secondsLeft = async () => parseInt((await tab.rows("Leases"))[0][1]);
    const first = await secondsLeft();
    await eventually(async () => assert.ok((await secondsLeft()) < first));
    await tab.expectColumn("Leases", 2, ["brief"]);
    await cluster.call("lease/revoke", { ID: 255 });
    await tab.expectText(tab.region("Leases"), /0 leases.*ff has ended/);
  });

  const unsynced = new Cluster();
  after(() => unsynced.stop());
  it("says that a member skips its syncs", async (t) => {
    await unsynced.start(["alone"], { "unsafe-no-fsync": true });
    const tab = await Tab.open(t, { ...fixture, cluster: unsynced });
    await tab.expectText(tab.health, /^Healthy --unsafe-no-fsync is on/);
  });

  const standby = new Cluster();
  after(() => standby.stop());
  it("works on a standby", async (t) => {
    await standby.startStandby(cluster);
    const tab = await Tab.open(t, { ...fixture, cluster: standby }, { fragment: "key=workers/b" });
    await tab.expectValue("b");
    await tab.expectText(tab.details, /change keys at its source/);
    await cluster.put("workers/b", "changed", { lease: 1 });
    await tab.button("Compare with version 1").click();
    assert.deepEqual(await tab.differences(), ["- b", "+ changed"]);
    await tab.search("/d");
    await tab.expectColumn("Keys", 0, ["d leased"]);
    await tab.goTo("Leases");
    await expectRow(tab, "Leases", "1", /^60 min left of 60 min\|workers/);
    await tab.goTo("Users");
    await expectRow(tab, "Roles", "worker", /the prefix workers/);
    await tab.goTo("Space");
    await tab.expectText(tab.group("History"), /do that at its source/);
  });

  for (const [name, keyspace, ...flags] of [
    ["whole", "whole"],
    ["parts", "parts/1", "--shards=2"],
  ]) {
    it(`follows a link into the keyspace ${keyspace}, and frees its space`, async (t) => {
      await cluster.ctl("keyspace", "create", name, ...flags);
      const options = {
        keyspace,
        token: await eventually(() => cluster.tokenOf("root", { keyspace })),
      };
      // This tag belongs to the second of two shards.
      const key = "jobs/{a}";
      await cluster.call("lease/grant", { ID: 77, TTL: 3600 }, options);
      for (const letter of "abcd")
        await cluster.put(key, letter.repeat(102_400), { lease: 77, ...options });
      const tab = await Tab.open(t, fixture);
      await tab.region("Members").waitFor();
      await tab.page.evaluate(
        (hash) => void setTimeout(() => (location.hash = hash)),
        `key=${key}&keyspace=${keyspace}`,
      );
      await tab.logIn("root");
      await tab.expectValue(/^ddd/);
      await tab.search("{A}");
      await tab.expectText(tab.region("Key list"), /1 match in 1 key/);
      await tab.goTo("Leases");
      await tab.expectColumn("Leases", 2, [key]);
      assert.ok(
        (await tab.page.getByRole("link", { name: key }).getAttribute("href")).endsWith(
          `&keyspace=${keyspace}`,
        ),
      );
      await tab.goTo("Users");
      await tab.expectColumn("Users", 0, ["root"]);

      await tab.goTo("Space");
      await tab.expectText(
        tab.region("What to do"),
        /compact the history first.*Live data 100 KiB.*History 300 KiB/,
      );
      const [compaction] = await tab.commands(tab.group("History"));
      await cluster.paste(compaction);
      await tab.button("Measure").click();
      await tab.expectText(tab.group("History"), /^History 0 B.*nothing to compact/);
      await tab.button("jobs/", tab.region("Prefixes")).click();
      await tab.expectText(tab.group("Live data"), /jobs\/ has 1 key/);
      for (const command of await tab.commands()) await cluster.paste(command);
      await tab.button("Measure").click();
      await tab.expectText(tab.region("What to do"), /Live data 0 B.*History 0 B/);
      await tab.page.close();
      await cluster.ctl("keyspace", "drop", name, "--yes");
    });
  }
}
