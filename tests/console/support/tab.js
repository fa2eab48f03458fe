// One browser tab with the console, and the steps that the scenarios share.

import assert from "node:assert/strict";
import { join } from "node:path";

import axe from "axe-core";
import { chromium } from "playwright-core";

import { DEADLINE_MS, eventually } from "./eventually.js";

export function launchBrowser() {
  return chromium.launch({
    executablePath: process.env.CORESTONE_TEST_CHROMIUM,
    args: [
      "--disable-background-networking",
      "--disable-component-update",
      "--no-proxy-server",
      "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ],
  });
}

export class Tab {
  /**
   * Opens the console of `member`, and logs in as `user` unless that is null. The test fails if the
   * tab has had any problem by its end.
   */
  static async open(
    t,
    { browser, cluster },
    {
      member = cluster.running[0],
      user = cluster.token ? "root" : null,
      fragment,
      ...options
    } = {},
  ) {
    const context = await browser.newContext({
      viewport: { width: 1280, height: 800 },
      ...options,
    });
    context.setDefaultTimeout(DEADLINE_MS);
    const tab = new Tab(await context.newPage(), cluster);
    t.after(async () => {
      await context.close();
      assert.deepEqual(tab.problems, []);
    });
    await tab.page.goto(`${member.url}/ui${fragment ? `#${fragment}` : ""}`);
    if (user) await tab.logIn(user);
    return tab;
  }

  /** Opens another tab in the same browser profile. */
  async openBeside(cluster, url) {
    const tab = new Tab(await this.page.context().newPage(), cluster, this.problems);
    await tab.page.goto(url);
    return tab;
  }

  constructor(page, cluster, problems = []) {
    /** Script errors, violations of the policy, and requests that leave the cluster. */
    this.problems = problems;
    this.page = page;
    this.health = page.getByRole("status", { name: "Health" });
    this.dialog = page.getByRole("dialog");
    this.details = this.region("Key details");
    page.on("pageerror", (error) => this.problems.push(error.stack));
    page.on("dialog", (dialog) =>
      this.problems.push(`a script opened a dialog: ${dialog.message()}`),
    );
    page.on("console", (message) => {
      // Chromium logs each refused call, such as the one that leads to the login.
      const isRefusedCall =
        message.text().startsWith("Failed to load resource") &&
        /\/(v3\/.*|metrics.*)$/.test(message.location().url);
      if (["error", "warning"].includes(message.type()) && !isRefusedCall)
        this.problems.push(message.text());
    });
    page.on("request", (request) => {
      const { origin } = new URL(request.url());
      if (!cluster.members.some(({ url }) => url === origin))
        this.problems.push(`a request to ${origin}`);
    });
  }

  region(name) {
    return this.page.getByRole("region", { name, exact: true });
  }

  group(name) {
    return this.page.getByRole("group", { name, exact: true });
  }

  button(name, within = this.page) {
    return within.getByRole("button", { name, exact: true });
  }

  input(name, within = this.page) {
    return within.getByRole("textbox", { name, exact: true });
  }

  async logIn(user, password = `${user}-password`) {
    await this.input("User").fill(user);
    await this.page.getByLabel("Password").fill(password);
    await this.button("Log in").click();
  }

  async goTo(name) {
    await this.button(name, this.page.getByRole("navigation", { name: "Pages" })).click();
  }

  async enterPrefix(prefix) {
    await this.input("Prefix").fill(prefix);
    await this.input("Prefix").press("Enter");
  }

  async search(words) {
    await this.input("Search").fill(words);
    await this.input("Search").press("Enter");
  }

  /** Follows a link within the keyspace, as if it were pasted into the address bar. */
  async follow(fragment) {
    await this.health.waitFor();
    await this.page.evaluate(
      (hash) =>
        new Promise((resolve) => {
          addEventListener("hashchange", () => resolve(), { once: true });
          location.hash = hash;
        }),
      fragment,
    );
  }

  /** The removed and the added lines of the open comparison. */
  async differences() {
    await this.group("Differences").waitFor();
    return this.group("Differences").locator("ins, del").allTextContents();
  }

  async browse(prefix) {
    await this.goTo("Keys");
    await this.enterPrefix(prefix);
  }

  async openKey(prefix, name) {
    await this.browse(prefix);
    await this.button(name, this.region("Key list")).click();
    await this.button("Edit").waitFor();
  }

  /** The commands of the Space page, as a user would copy them. */
  async commands(within = this.region("What to do")) {
    await within.waitFor();
    return within.locator("code").allInnerTexts();
  }

  /** The text of each cell of a table's body. */
  rows(name) {
    const rows = this.page.locator(`table[aria-label="${name}"] tbody tr`);
    return rows.evaluateAll((rows) =>
      rows.map((row) => [...row.cells].map((cell) => cell.textContent)),
    );
  }

  /** Waits until a column of a table has exactly these cells. */
  expectColumn(name, column, cells) {
    return eventually(async () =>
      assert.deepEqual(
        (await this.rows(name)).map((row) => row[column]),
        cells,
      ),
    );
  }

  /** Waits until the element's text equals a string or matches a pattern. */
  expectText(locator, expected) {
    const compare = typeof expected === "string" ? assert.equal : assert.match;
    return eventually(async () => compare(await locator.textContent(), expected));
  }

  expectValue(expected) {
    return this.expectText(this.details.getByRole("group", { name: "Value" }), expected);
  }

  expectItems(name, expected) {
    const items = this.page.getByRole("list", { name }).getByRole("listitem");
    return eventually(async () => assert.deepEqual(await items.allTextContents(), expected));
  }

  /** Checks that no data became markup, a control character or a replacement character. */
  async expectOnlyText() {
    assert.equal(await this.page.locator("main img, body script, b").count(), 0);
    assert.doesNotMatch(await this.page.locator("body").textContent(), /(?!\n)\p{C}|\ufffd/u);
  }

  /** Checks that the document and its inputs lack a word, as text, base64 and hex. */
  async expectAbsent(word) {
    const drafts = await this.page
      .locator("textarea")
      .evaluateAll((areas) => areas.map((area) => area.value));
    const content = [await this.page.content(), ...drafts].join().replace(/\s/g, "");
    for (const encoding of ["utf8", "base64", "hex"])
      assert.ok(!content.includes(Buffer.from(word).toString(encoding)), `${word} in ${encoding}`);
  }

  /** Checks that nothing is too wide, and that the page is accessible. */
  async expectFit(screenshot) {
    await this.screenshot(screenshot);
    const overflowing = await this.page
      .locator("html, dialog, .card, .scroll")
      .evaluateAll((elements) =>
        elements
          .filter((element) => element.scrollWidth > element.clientWidth)
          .map((element) => element.textContent.slice(0, 60)),
      );
    assert.deepEqual(overflowing, []);
    await this.expectAccessible();
  }

  /** Takes a picture of the page as it is, and checks it at a phone's width. */
  async expectLayouts(screenshot) {
    const viewport = this.page.viewportSize();
    await this.screenshot(screenshot);
    await this.page.setViewportSize({ width: 360, height: 740 });
    await this.expectFit(`phone-${screenshot}`);
    await this.page.setViewportSize(viewport);
  }

  /** Checks names, roles and contrast by the rules of WCAG 2.1 AA. */
  async expectAccessible() {
    if (!(await this.page.evaluate(() => "axe" in window))) await this.page.evaluate(axe.source);
    const { violations } = await this.page.evaluate(() =>
      window.axe.run({
        runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa"],
        preload: false,
        resultTypes: ["violations"],
      }),
    );
    assert.deepEqual(
      violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      [],
    );
  }

  async screenshot(name) {
    const directory = process.env.CORESTONE_TEST_SCREENSHOTS;
    if (directory)
      await this.page.screenshot({
        path: join(directory, `${name}.png`),
        fullPage: (await this.dialog.count()) === 0,
        caret: "initial",
      });
  }
}
