// The console with a keyboard alone, and on a phone in the dark theme.

import assert from "node:assert/strict";
import { it } from "node:test";

import { Tab } from "../support/tab.js";

const TAB_PRESSES_MAX = 60;

export function usability(fixture) {
  const { cluster } = fixture;

  it("works with the keyboard alone", async (t) => {
    await cluster.put("keyboard/folder/key", "old");
    const tab = await Tab.open(t, fixture, { user: null });
    const { keyboard } = tab.page;
    const hasFocus = (target) => target.evaluate((element) => element === document.activeElement);
    const reach = async (target) => {
      for (let presses = 0; !(await hasFocus(target)); presses++) {
        assert.ok(presses < TAB_PRESSES_MAX, `Tab does not reach ${target}`);
        await keyboard.press("Tab");
      }
      assert.equal(
        await target.evaluate((element) => getComputedStyle(element).outlineStyle),
        "solid",
      );
    };
    const press = async (target) => {
      await reach(target);
      await keyboard.press("Enter");
    };

    await tab.dialog.waitFor();
    await keyboard.press("Escape");
    await keyboard.type("root");
    await keyboard.press("Tab");
    await keyboard.type("root-password\n");
    await tab.expectText(tab.health, /Healthy/);
    await tab.expectAccessible();
    await press(tab.button("Keys"));
    await reach(tab.input("Prefix"));
    await keyboard.type("keyboard/\n");
    await press(tab.button("folder/"));
    await tab.expectColumn("Keys", 0, ["key"]);
    await press(tab.button("key"));
    await reach(tab.button("Edit"));

    await cluster.put("keyboard/folder/key", "live");
    await tab.expectValue("live");
    assert.ok(await hasFocus(tab.button("Edit")), "a refresh keeps the focus");
    await tab.expectAccessible();
    await keyboard.press("Enter");
    await keyboard.press("Escape");
    assert.ok(await hasFocus(tab.button("Edit")), "a dialog returns the focus");
    await keyboard.press("Enter");
    await keyboard.press("End");
    await keyboard.type(" and typed");
    await press(tab.button("Review"));
    await press(tab.button("Save"));
    await tab.expectValue("live and typed");
    await press(tab.button("Delete"));
    await press(tab.button("Delete", tab.dialog));
    await tab.expectText(tab.details, /does not exist now/);
    assert.equal(await cluster.get("keyboard/folder/key"), undefined);

    await press(tab.button("Load"));
    await press(tab.button("Bytes"));
    await tab.expectText(tab.page.locator("[aria-pressed=true]"), "Bytes");
    await press(tab.button("Space"));
    await press(tab.button("app/", tab.region("Prefixes")));
    await tab.expectText(tab.region("What takes the space"), /app\/uploads\/ holds/);
  });

  it("fits a phone", async (t) => {
    const name = "long".repeat(30);
    await cluster.put(`phone/${name}`, "wide".repeat(100));
    const tab = await Tab.open(t, fixture, {
      viewport: { width: 360, height: 740 },
      hasTouch: true,
      colorScheme: "dark",
    });
    const expectFit = (screenshot) => tab.expectFit(`phone-${screenshot}`);
    await tab.region("Members").waitFor();
    await expectFit("overview");
    await tab.openKey("phone/", name);
    await expectFit("keys");
    await tab.button("Edit").tap();
    await tab.input("Value").fill("tapped");
    await tab.button("Review").tap();
    await expectFit("edit");
    await tab.button("Save").tap();
    await tab.expectValue("tapped");
    await tab.goTo("Space");
    await tab.region("Largest keys").waitFor();
    await expectFit("space");
    await tab.goTo("Load");
    await tab.region("Clients").waitFor();
    await expectFit("load");
  });
}
