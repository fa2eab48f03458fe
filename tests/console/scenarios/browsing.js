// Reading keys: paging, values, history, live changes, and keys that look like markup.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

const numbered = (start, length, name) =>
  Array.from({ length }, (_, index) => name(String(start + index).padStart(3, "0")));

export function browsing(fixture) {
  const { cluster } = fixture;

  it("pages through 100,000 keys without fetching them all", async (t) => {
    const keys = numbered(0, 100, (folder) =>
      numbered(0, 1000, (key) => `many/${folder}/${key}`),
    ).flat();
    await cluster.putAll(keys.map((key) => [key, ""]));
    const tab = await Tab.open(t, fixture);
    const list = tab.region("Key list");
    const reads = [];
    tab.page.on("request", (request) => {
      const path = request.url().match(/(kv|coordination)\/\w+$/)?.[0];
      if (!path) return;
      reads.push(path);
      const body = request.postDataJSON();
      const isRange = body.range_end || path === "coordination/list";
      if (isRange && !body.count_only && !(body.keys_only && body.limit <= 100))
        tab.problems.push(`an unbounded read: ${request.postData()}`);
    });

    await tab.browse("many/");
    await tab.expectText(list, /100,000 keys · page 1/);
    await tab.expectColumn(
      "Keys",
      0,
      numbered(0, 50, (n) => `${n}/`),
    );
    await tab.expectColumn("Keys", 1, Array(50).fill("1,000 keys"));
    reads.length = 0;
    await tab.button("Next").click();
    await tab.expectColumn(
      "Keys",
      0,
      numbered(50, 50, (n) => `${n}/`),
    );
    await tab.expectColumn("Keys", 1, Array(50).fill("1,000 keys"));
    assert.ok(await tab.button("Next").isDisabled());
    // The page is read again when its watch begins.
    assert.match(reads.join(), /^((coordination\/list|kv\/txn),?){2,4}$/);

    await tab.button("099/").click();
    await tab.expectColumn("Keys", 0, numbered(0, 50, String));
    await tab.button("Next").click();
    await tab.expectColumn("Keys", 0, numbered(50, 50, String));
    await tab.page.reload();
    await tab.expectColumn("Keys", 0, numbered(50, 50, String));
    await tab.button("Previous").click();
    await tab.expectColumn("Keys", 0, numbered(0, 50, String));

    await tab.button("many/").click();
    await tab.button("Flat").click();
    await tab.expectColumn(
      "Keys",
      0,
      numbered(0, 50, (n) => `000/${n}`),
    );
    await tab.enterPrefix("many/099/99");
    await tab.expectColumn("Keys", 0, numbered(990, 10, String));
    await tab.page.goBack();
    await tab.expectText(list, /100,000 keys/);
  });

  for (const [name, keyspace, flag] of [
    ["narrow", "narrow", "--max-txn-ops=3"],
    ["split", "split/1", "--shards=2"],
  ]) {
    it(`counts the top level's folders in a keyspace with ${flag}`, async (t) => {
      await cluster.ctl("keyspace", "create", name, flag);
      const token = await eventually(() => cluster.tokenOf("root", { keyspace }));
      // This tag belongs to the second of two shards.
      for (const path of ["-/", "/", "//", "/a/", "/a/b/", "0/", "a/", "a/b/", "a/c/", "b"])
        await cluster.put(`${path}{a}`, "", { keyspace, token });
      const tab = await Tab.open(t, fixture, { fragment: `key=b{a}&keyspace=${keyspace}` });
      await tab.browse("");
      await tab.expectColumn("Keys", 0, ["-/", "//", "/a/", "/{a}", "0/", "a/", "b{a}"]);
      const [one, key] = ["1 key", "version 1"];
      await tab.expectColumn("Keys", 1, [one, one, "2 keys", key, one, "3 keys", key]);
      await tab.expectText(tab.region("Key list"), /10 keys · page 1/);
      await tab.page.close();
      await cluster.ctl("keyspace", "drop", name, "--yes");
    });
  }

  it("shows a value in three ways, with its history and lease", async (t) => {
    const { ID: lease } = await cluster.call("lease/grant", { ID: "255", TTL: 600 });
    const compacted = await cluster.put("view/config", "version 1");
    for (let version = 2; version <= 7; version++)
      await cluster.put("view/config", `version ${version}`);
    await cluster.call("kv/compaction", { revision: Number(compacted.header.revision) + 1 });
    const json = '{"id":12345678901234567890,"a":[],"s":"x, \\"y\\": {z}"}';
    await cluster.put("view/config", json, { lease });

    const tab = await Tab.open(t, fixture);
    await tab.openKey("view/", "config");
    await tab.expectValue(
      '{\n  "id": 12345678901234567890,\n  "a": [],\n  "s": "x, \\"y\\": {z}"\n}',
    );
    await tab.expectText(tab.details, /Leaseff, [\d.]+ min left of 10 min/);
    await tab.screenshot("keys");
    await tab.button("Hex").click();
    await tab.expectValue(/^000000 {2}7b 22 69 64 22 3a .* {2}\{"id":1234567890\n000010/);
    await tab.button("Text").click();
    await tab.expectValue(json);
    await tab.button("Show older versions").click();
    await tab.expectColumn(
      "History",
      0,
      [8, 7, 6, 5, 4, 3, 2].map((version) => `Version ${version}`),
    );
    await tab.expectText(tab.details, /Older versions were compacted/);
    await tab.button("Version 3").click();
    await tab.expectValue("version 3");
    assert.equal(await tab.button("Edit").count(), 0);

    await cluster.put("view/long", "v".repeat(20_000));
    await tab.button("long").click();
    await tab.expectValue("v".repeat(16_384));
    await tab.button("Show more").click();
    await tab.expectValue("v".repeat(20_000));
  });

  it("shows changes as they happen, and skips a flood of them", async (t) => {
    await cluster.put("live/a", "before");
    const tab = await Tab.open(t, fixture);
    const changes = tab.region("Live changes");
    await tab.openKey("live/", "a");
    await changes.getByText("Live", { exact: true }).waitFor();
    await cluster.put("live/a", "after", { member: cluster.members[1] });
    await cluster.put("live/b", "new");
    await tab.expectValue("after");
    await tab.expectColumn("Keys", 0, ["a", "b"]);
    await cluster.call("kv/deleterange", { key: base64("live/a") });
    await tab.expectText(tab.details, /This key does not exist now/);
    await tab.expectColumn("Changes", 2, ["Deleted", "Put 3 B", "Put 5 B"]);

    await cluster.putAll(Array.from({ length: 5000 }, (_, index) => [`live/flood/${index}`, ""]));
    await tab.expectText(changes, /Too many changes/);
    await cluster.put("live/a", "while it rested");
    await tab.expectValue("while it rested");
  });

  it("shows long names differently, and cuts no character", async (t) => {
    const half = "€".repeat(100);
    const names = [`${half}a${half}`, `${half}b${half}`, `${half}${half}1`, `${half}${half}2`];
    await cluster.putAll(names.map((name) => [`long/${name}`, "€".repeat(6000)]));
    const tab = await Tab.open(t, fixture);
    await tab.browse("long/");
    await tab.expectText(tab.region("Key list"), /4 keys/);
    const shown = (await tab.rows("Keys")).map(([name]) => name);
    assert.equal(new Set(shown).size, names.length);
    await tab.button(shown[3]).click();
    await tab.expectValue(/^€+$/);
    assert.doesNotMatch(await tab.page.locator("main").textContent(), /\\x/);
  });

  it("shows markup, control characters and invalid bytes as text", async (t) => {
    const markup = '<img src=x onerror="alert(1)">';
    const names = [
      [" space ", "\\x20space\\x20"],
      [markup, markup],
      ["a\\x00", "a\\\\x00"],
      ["bell\x07\x1b[2J\0\r\n", "bell\\x07\\x1b[2J\\x00\\r\\n"],
      ["gnp.\u202eexe\u200b", "gnp.\\u{202e}exe\\u{200b}"],
      [Buffer.from([0xc3, 0xa9, 0xc3, 0x28, 0xff]), "é\\xc3(\\xff"],
    ].map(([name, shown]) => [Buffer.concat([Buffer.from("odd/"), Buffer.from(name)]), shown]);
    await cluster.addUser("<b>\u202e", [["READ", "odd/", "odd0"]]);
    const tab = await Tab.open(t, fixture, { user: "<b>\u202e" });
    await tab.browse("odd/");
    await tab.page.getByText("<b>\\u{202e}").waitFor();
    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await cluster.putAll(
      names.map(([key], index) => [key, `<script>alert(${index})</script>\x1b\u202e`]),
    );
    await tab.expectColumn(
      "Keys",
      0,
      names.map(([, shown]) => shown),
    );
    for (const [index, [, shown]] of names.entries()) {
      await tab.button(shown, tab.region("Key list")).click();
      await tab.expectValue(`<script>alert(${index})</script>\\x1b\\u{202e}`);
    }
    await tab.expectOnlyText();
    await tab.screenshot("odd-keys");
    assert.equal(await tab.button("New key").count(), 0, "this user may only read");
    await tab.enterPrefix("odd/é\\xc3");
    await tab.expectColumn("Keys", 0, ["é\\xc3(\\xff"]);

    await tab.goTo("Space");
    await tab.expectText(tab.region("Largest keys"), /odd\/<img src=x/);
    await tab.expectOnlyText();
    await tab.goTo("Load");
    await tab.expectColumn("Users", 0, ["<b>\\u{202e}"]);
    await tab.expectOnlyText();
  });
}
