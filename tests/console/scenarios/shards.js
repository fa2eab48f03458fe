// The ways into a sharded keyspace.

import { it } from "node:test";

import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

export function shards(fixture) {
  const { cluster } = fixture;

  it("leads to the shard of a key", async (t) => {
    await cluster.ctl("keyspace", "create", "halves", "--shards=2");
    // This tag belongs to the second of two shards.
    const [key, keyspace] = ["user/{a}", "halves/1"];
    const token = await eventually(() => cluster.tokenOf("root", { keyspace }));
    await cluster.put(key, "found", { keyspace, token });
    const linked = await Tab.open(t, fixture, { fragment: `key=${key}&keyspace=halves` });
    await linked.expectValue("found");
    await linked.page.close();

    const tab = await Tab.open(t, fixture, { user: null });
    await tab.input("Keyspace").fill("halves");
    await tab.logIn("root");
    await tab.page.getByText("Keyspace halves/0", { exact: true }).waitFor();
    await tab.goTo("Keys");
    await tab.button("New key").click();
    await tab.input("Key").fill("new/{a}");
    await tab.button("Review").click();
    await tab.button("Create").click();
    await tab.expectText(tab.dialog.getByRole("alert"), /belongs to the shard halves\/1/);
    await tab.button("Back").click();
    await tab.button("Cancel").click();
    await tab.follow(`key=${key}&keyspace=halves/0`);
    await tab.details.getByRole("link", { name: "Open it there" }).click();
    await tab.logIn("root");
    await tab.expectValue("found");

    await cluster.ctl("keyspace", "update", "halves", "--state=read-only");
    await tab.expectText(tab.details, /This keyspace is read-only/);
    await tab.page.close();
    await cluster.ctl("keyspace", "drop", "halves", "--yes");
  });
}
