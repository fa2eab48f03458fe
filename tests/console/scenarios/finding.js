// Searches, links, and the differences between versions of any value.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { Tab } from "../support/tab.js";

export function finding(fixture) {
  const { cluster } = fixture;
  const put = async (key, value) => (await cluster.put(key, value)).header.revision;

  it("searches the keys that the user may read, a step at a time", async (t) => {
    const names = Array.from(
      { length: 5500 },
      (_, n) => `find/a/${1000 + n}${n % 100 ? "" : "-Needle"}`,
    );
    await cluster.putAll(
      [...names, "find/b/needle", "find/c/needle"].map((key) => [key, "needle"]),
    );
    await cluster.addUser("finder", [
      ["READ", "find/a/", "find/a0"],
      ["READ", "find/c/needle"],
    ]);
    const tab = await Tab.open(t, fixture, { user: "finder" });
    await tab.goTo("Keys");
    await tab.expectColumn("Keys", 0, ["find/"]);
    // The test decides when a step's time is over.
    await tab.page.evaluate(() => void (performance.now = () => 0));
    await tab.search("nEEDLE");
    const matches = [...names.filter((name) => name.endsWith("Needle")), "find/c/needle"];
    await tab.expectColumn("Keys", 0, matches.slice(0, 50));
    await tab.button("Next").click();
    await tab.expectColumn("Keys", 0, matches.slice(50));
    assert.ok(await tab.button("Next").isDisabled());

    await tab.page.evaluate(() => {
      let now = 0;
      const plainFetch = window.fetch;
      performance.now = () => now;
      window.fetch = (url, options) => {
        if (options?.body?.includes("keys_only")) now += 11_000;
        return plainFetch(url, options);
      };
    });
    await tab.search("needle 3000");
    await tab.expectText(tab.region("Key list"), /0 matches in 2,000 keys.*More keys remain/);
    await tab.button("Next").click();
    await tab.expectColumn("Keys", 0, ["find/a/3000-Needle"]);
  });

  it("links to a key and to a revision, across a login, a deletion and a compaction", async (t) => {
    const key = Buffer.from("link/a&b=%20 #\xff", "latin1");
    const revisions = [];
    for (let version = 1; version <= 9; version++)
      revisions.push(await put(key, `v${version}`), await put("link-other", ""));
    const fragment = "key=link/a%26b%3d%2520%20%23%ff";
    const tab = await Tab.open(t, fixture, { fragment: `${fragment}&revision=${revisions[2]}` });
    await tab.expectValue("v2");
    const versions = ["Version 9", "6 versions not shown", "Version 2", "Version 1"];
    await tab.expectColumn("History", 0, versions);
    await tab.button("Compare with version 9").click();
    assert.deepEqual(await tab.differences(), ["- v2", "+ v9"]);
    const hrefs = await tab.details
      .getByRole("link")
      .evaluateAll((links) => links.map((link) => link.hash));
    assert.deepEqual(hrefs, [
      `#${fragment}`,
      ...[16, 2, 0].map((n) => `#${fragment}&revision=${revisions[n]}`),
    ]);
    await tab.button("Show newest").click();
    await tab.expectValue("v9");
    assert.equal(await tab.page.evaluate(() => location.hash), `#${fragment}`);

    const openAt = async (revision) => {
      await tab.button("Close").click();
      await tab.follow(`${fragment}&revision=${revision}`);
    };
    await openAt(revisions[0] - 1);
    await tab.expectText(tab.details, /did not exist at revision/);
    await openAt(1e12);
    await tab.expectText(tab.details, /has not reached revision/);
    await cluster.call("kv/compaction", { revision: revisions[3] });
    await openAt(revisions[0]);
    await tab.expectText(tab.details, /Revision [\d,]+ was compacted/);
    await openAt(revisions[2]);
    await tab.expectValue("v2");

    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await cluster.call("kv/deleterange", { key: base64(key) });
    await tab.region("Live changes").getByRole("link").click();
    await tab.expectValue("v9");
    await tab.expectText(tab.details, /has since been deleted/);
    await tab.follow("key=a&keyspace=a;b");
    await tab.region("Members").waitFor();
  });

  it("compares text, JSON and binary values", async (t) => {
    const tab = await Tab.open(t, fixture);
    for (const [name, before, after, expected] of [
      ["binary", [255, 1], [255, 2], ["- ff 01", "+ ff 02"]],
      ["late", ...["a", "b"].map((end) => "\n".repeat(200_000) + end), ["- a", "+ b"]],
      ["json", '{"a":1,"b":2}', '{"a":1,"b":3}', ['-   "b": 2', '+   "b": 3']],
      ["text", "a\nb\nc\nd\ne\nf\n", "a\nb\nc\nd\nf\ng\r\n", ["- e", "+ g\\r"]],
    ]) {
      for (const value of [before, after]) await put(`compare/${name}`, value);
      await tab.follow(`key=compare/${name}`);
      await tab.button("Compare with version 1").click();
      assert.deepEqual(await tab.differences(), expected);
    }
    await tab.expectLayouts("changes");
  });
}
