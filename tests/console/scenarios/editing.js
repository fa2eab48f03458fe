// Creating, editing and deleting keys.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { Tab } from "../support/tab.js";

export function editing(fixture) {
  const { cluster } = fixture;
  const stored = async (key) => (await cluster.get(key))?.value.toString();

  it("edits after a confirmation, keeps the lease, and loses no concurrent write", async (t) => {
    const { ID: lease } = await cluster.call("lease/grant", { TTL: 600 });
    await cluster.put("edit/key", "one", { lease });
    const tab = await Tab.open(t, fixture);
    await tab.openKey("edit/", "key");
    await tab.button("Edit").click();
    await tab.input("Value").fill("twö\n");
    await tab.button("Review").click();
    await tab.expectText(tab.dialog, /It keeps its lease/);
    assert.equal(await stored("edit/key"), "one");
    await tab.button("Save").click();
    await tab.expectValue("twö\n");
    assert.equal((await cluster.get("edit/key")).lease, lease);

    await tab.button("Edit").click();
    await tab.input("Value").fill("mine");
    await cluster.put("edit/key", "theirs");
    // The page behind the dialog learns of the write, and the edit must still be refused.
    await tab.expectText(tab.page.locator(".details pre"), "theirs");
    await tab.button("Review").click();
    await tab.button("Save").click();
    await tab.expectText(
      tab.dialog.getByRole("alert"),
      /Nothing was written, because the key was changed/,
    );
    await tab.expectText(tab.dialog.getByRole("group", { name: "Stored value" }), "theirs");
    assert.equal(await stored("edit/key"), "theirs");
    await tab.expectAccessible();
    await tab.screenshot("conflict");
    await tab.button("Overwrite").dispatchEvent("click", { detail: 2 });
    assert.match(
      await tab.dialog.textContent(),
      /Nothing was written/,
      "a double click does not confirm",
    );
    await tab.button("Overwrite").click();
    await tab.expectValue("mine");
    assert.equal(await stored("edit/key"), "mine");
  });

  it("changes only the edited bytes of a value that is not plain text", async (t) => {
    const bytes = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
    await cluster.putAll([
      ["bytes/binary", bytes],
      ["bytes/windows", "\ufeffa\r\nb\\n"],
    ]);
    const tab = await Tab.open(t, fixture);
    const save = async (change) => {
      await tab.input("Value").fill(change(await tab.input("Value").inputValue()));
      await tab.button("Review").click();
      await tab.button("Save").click();
      await tab.dialog.waitFor({ state: "detached" });
    };
    await tab.openKey("bytes/", "binary");
    await tab.button("Edit").click();
    await tab.button("Text", tab.dialog).click();
    await tab.expectText(tab.dialog.getByRole("alert"), /not plain text/);
    await tab.button("Escaped").click();
    await tab.button("Hex", tab.dialog).click();
    await tab.screenshot("edit-hex");
    const hex = await tab.input("Value").inputValue();
    await tab.input("Value").fill(`${hex} f`);
    await tab.button("Review").click();
    await tab.expectText(tab.dialog.getByRole("alert"), /two digits for each byte/);
    await save(() => `${hex} fe`);
    assert.deepEqual((await cluster.get("bytes/binary")).value, Buffer.from([...bytes, 0xfe]));

    await tab.openKey("bytes/", "windows");
    await tab.button("Edit").click();
    await save((text) => text.replace("a", "A"));
    assert.equal(await stored("bytes/windows"), "\ufeffA\r\nb\\n");
  });

  it("finds out what became of a write whose response was lost", async (t) => {
    await cluster.put("lost/key", "one");
    const tab = await Tab.open(t, fixture);
    const confirmTwice = async (action, expected, between) => {
      const isWrite = (route) => route.request().postDataJSON().compare;
      await tab.page.route("**/kv/txn", (route) =>
        isWrite(route) ? route.fetch().then(() => route.abort()) : route.continue(),
      );
      await tab.button(action, tab.dialog).click();
      await tab.expectText(tab.dialog.getByRole("alert"), /not known whether/);
      await tab.page.unrouteAll({ behavior: "wait" });
      await between?.();
      await tab.button(action, tab.dialog).click();
      await tab.expectText(tab.dialog.getByRole("alert"), expected);
    };
    await tab.openKey("lost/", "key");
    await tab.button("Edit").click();
    await tab.input("Value").fill("two");
    await tab.button("Review").click();
    await confirmTwice("Save", /earlier attempt may have/, () => cluster.put("lost/key", "other"));
    await confirmTwice("Overwrite", "This value is already stored.");
    await tab.button("Close", tab.dialog).click();
    await tab.expectValue("two");
    await tab.button("Delete").click();
    await confirmTwice("Delete", "The key is already deleted.");
  });

  it("shows the user's own writes in a search, and while the changes are paused", async (t) => {
    await cluster.putAll(["own/key-1", "own/key-2"].map((key) => [key, "old"]));
    const tab = await Tab.open(t, fixture);
    await tab.browse("own/");
    await tab.button("Pause").click();
    await tab.search("key");
    await tab.expectText(tab.region("Key list"), /2 matches/);
    await tab.button("key-1").click();
    await tab.button("Delete").click();
    await tab.button("Delete", tab.dialog).click();
    await tab.expectColumn("Keys", 0, ["key-2"]);
    await tab.expectText(tab.details, /does not exist now/);
    await tab.button("New key").click();
    await tab.input("Key").fill("own/key-1");
    await tab.input("Value").fill("new");
    await tab.button("Review").click();
    await tab.button("Create").click();
    await tab.expectValue("new");
    await tab.expectColumn("Keys", 0, ["key-1", "key-2"]);
  });

  it("keeps a draft at Escape, shows a change at its end, and warns of a lost lease", async (t) => {
    const { ID: lease } = await cluster.call("lease/grant", { ID: 171, TTL: 600 });
    await cluster.put("draft/lock", `${"line ".repeat(19)}\n`.repeat(11_000) + "end", { lease });
    const tab = await Tab.open(t, fixture);
    await tab.openKey("draft/", "lock");
    await tab.button("Edit").click();
    await tab.page.keyboard.press("Control+End");
    await tab.page.keyboard.press("!");
    // The browser treats the second one differently.
    for (let presses = 0; presses < 2; presses++) await tab.page.keyboard.press("Escape");
    await tab.button("Keep editing").click();
    await tab.button("Review").click();
    assert.deepEqual(await tab.differences(), ["- end", "+ end!"]);
    await tab.screenshot("confirmation");
    await cluster.call("lease/revoke", { ID: lease });
    await tab.button("Save").click();
    await tab.expectText(
      tab.dialog,
      /deleted meanwhile.*lost its lease ab\. Without one, it stays/s,
    );
    await tab.page.keyboard.press("Escape");
    await tab.button("Discard").click();
    await tab.dialog.waitFor({ state: "detached" });
    assert.equal(await stored("draft/lock"), undefined);
  });

  it("creates and deletes only what the user has seen", async (t) => {
    await cluster.put("gone/key", "one");
    const tab = await Tab.open(t, fixture);
    await tab.openKey("gone/", "key");
    await tab.button("Delete").click();
    await tab.button("Cancel").click();
    assert.equal(await stored("gone/key"), "one");
    await tab.button("Delete").click();
    await cluster.put("gone/key", "two");
    await tab.button("Delete", tab.dialog).click();
    await tab.expectText(tab.dialog.getByRole("alert"), /was changed meanwhile/);
    assert.equal(await stored("gone/key"), "two");
    await tab.button("Delete", tab.dialog).click();
    await tab.expectText(tab.details, /does not exist now/);
    assert.equal(await stored("gone/key"), undefined);

    await tab.button("New key").click();
    await tab.input("Key").fill("gone/\\x00");
    await tab.input("Value").fill("created");
    await tab.button("Review").click();
    await cluster.put("gone/\0", "first");
    await tab.button("Create").click();
    await tab.expectText(tab.dialog.getByRole("alert"), /already exists/);
    await cluster.call("kv/deleterange", { key: base64("gone/\0") });
    await tab.button("Overwrite").click();
    await tab.expectText(tab.dialog.getByRole("alert"), /was deleted meanwhile/);
    await tab.button("Create").click();
    await tab.expectValue("created");
    assert.equal(await stored("gone/\0"), "created");
  });
}
