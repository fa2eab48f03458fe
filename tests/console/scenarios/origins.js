// What a page of another origin can do. Authentication is off, so only the origin protects the store.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

async function foreignPage(t, browser) {
  const server = createServer((_, response) =>
    response.setHeader("content-type", "text/html").end("<p>Elsewhere"),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const page = await browser.newPage();
  t.after(async () => {
    await page.close();
    server.close();
  });
  await page.goto(`http://127.0.0.1:${server.address().port}/`);
  return page;
}

export function origins(fixture) {
  const { cluster } = fixture;

  it("opens without a login, and ignores a URL that is not a link to a key", async (t) => {
    const tab = await Tab.open(t, fixture);
    await tab.page.goto(`${cluster.members[0].url}/ui/?page=Space&keyspace=other#Space`);
    await tab.expectText(tab.health, /^Healthy All 3 members are up/);
    await tab.expectColumn("Members", 1, ["Up", "Up", "Up"]);
    await tab.page.getByText("Authentication is off").waitFor();
  });

  it("cannot be framed by another origin", async (t) => {
    const page = await foreignPage(t, fixture.browser);
    const messages = [];
    page.on("console", (message) => messages.push(message.text()));
    await page.evaluate(
      (src) =>
        new Promise((onload) =>
          document.body.append(Object.assign(document.createElement("iframe"), { src, onload })),
        ),
      `${cluster.members[0].url}/ui/`,
    );
    await eventually(() => assert.match(messages.join(), /frame-ancestors 'none'/));
    assert.doesNotMatch(page.frames()[1].url(), /\/ui\//);
  });

  it("lets no other origin write", async (t) => {
    const page = await foreignPage(t, fixture.browser);
    const url = `${cluster.members[0].url}/v3/kv/put`;
    const body = JSON.stringify({ key: base64("foreign"), value: base64("x") });
    const status = await page.evaluate(
      async (url) => (await fetch(url, { method: "POST", body: "{}" })).status,
      url.replace("kv/put", "maintenance/status"),
    );
    assert.equal(status, 200, "the page reaches the member");

    await page.evaluate(
      async ([url, body]) => {
        await Promise.allSettled([
          fetch(url, { method: "POST", body, mode: "no-cors" }),
          fetch(url, { method: "POST", body, mode: "no-cors", referrerPolicy: "no-referrer" }),
          fetch(url, { method: "POST", body, headers: { "content-type": "application/json" } }),
          new Promise((resolve) => {
            const socket = new WebSocket(url.replace("http", "ws"));
            socket.onopen = () => socket.send(body);
            socket.onmessage = socket.onclose = resolve;
          }),
        ]);
      },
      [url, body],
    );
    // A plain-text form sends NAME=VALUE, which is this request with an unknown field.
    const submitted = page.waitForResponse(url);
    await page.evaluate(
      ([action, body]) => {
        const form = Object.assign(document.createElement("form"), {
          action,
          method: "POST",
          enctype: "text/plain",
        });
        form.append(
          Object.assign(document.createElement("input"), {
            name: `${body.slice(0, -1)},"x":"`,
            value: '"}',
          }),
        );
        document.body.appendChild(form).submit();
      },
      [url, body],
    );
    assert.equal((await submitted).status(), 403);
    assert.equal(await cluster.get("foreign"), undefined);

    await cluster.call("kv/put", JSON.parse(body));
    assert.ok(await cluster.get("foreign"), "the same request writes if no page sends it");
  });
}
