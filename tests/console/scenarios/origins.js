// The origins at which the console works. Authentication is off.

import assert from "node:assert/strict";
import { request } from "node:http";
import { it } from "node:test";

import { eventually } from "../support/eventually.js";
import { pageAt, serveSite } from "../support/site.js";
import { Tab } from "../support/tab.js";

/** Serves a member under the path /db, with the browser's Host header. Returns the port. */
function serveProxy(t, member) {
  const forward = (incoming, outgoing) => {
    const { method, headers, url } = incoming;
    const upstream = request(member.url + url.replace("/db", ""), { method, headers }, (response) =>
      response.pipe(outgoing.writeHead(response.statusCode, response.headers)),
    );
    incoming.pipe(upstream.on("error", () => outgoing.destroy()));
    outgoing.on("close", () => upstream.destroy());
  };
  return serveSite(t, forward);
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
    const page = await pageAt(t, fixture, `http://127.0.0.1:${await serveSite(t)}/`);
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

  it("works below a proxy's path, where it needs --cors only for the other members' details", async (t) => {
    await cluster.put("proxied/key", "value");
    const port = await serveProxy(t, cluster.members[0]);
    const tab = new Tab(await pageAt(t, fixture, `http://127.0.0.1:${port}/db/ui`), cluster);
    await tab.expectText(tab.health, /^Healthy All 3 members are up/);
    await tab.expectColumn("Members", 1, ["Up", "Connected", "Connected"]);
    await tab.expectText(tab.region("Members"), /add its origin to --cors/);
    await tab.openKey("proxied/", "key");
    await tab.button("Edit").click();
    await tab.input("Value").fill("edited");
    await tab.button("Review").click();
    await tab.button("Save").click();
    await tab.expectValue("edited");
    await tab.page.reload();
    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await cluster.put("proxied/key", "watched");
    await tab.expectValue("watched");
    assert.equal(tab.page.url(), `http://127.0.0.1:${port}/db/ui/#key=proxied/key`);
    // The proxy's origin alone is no client URL.
    await tab.goTo("Space");
    const [compaction] = await tab.commands(tab.group("History"));
    assert.ok(compaction.includes(cluster.members[0].url), compaction);
    await cluster.paste(compaction);
  });

  it("says what to do at a host name that the member does not know", async (t) => {
    const url = cluster.members[0].url.replace("127.0.0.1", "unknown.test");
    const page = await pageAt(t, fixture, `${url}/ui`);
    await page.getByText("add the page's origin to --cors").waitFor();
  });
}
