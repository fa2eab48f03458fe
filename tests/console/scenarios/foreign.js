// What a page of another site can do. Authentication is off, so only the origin protects the store.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64, Cluster } from "../support/cluster.js";
import { pageAt, serveSite } from "../support/site.js";

/** Runs in a page. Sends a request in each way that a script can, and returns all that it can read. */
function sendByScript([url, body]) {
  const post = (options) =>
    fetch(url, { method: "POST", body, ...options }).then(
      (response) => response.text(),
      () => "",
    );
  return Promise.all([
    post({}),
    post({ headers: { "content-type": "application/json" } }),
    new Promise((resolve) => {
      const socket = new WebSocket(url.replace("http", "ws"));
      socket.onopen = () => socket.send(body);
      socket.onmessage = socket.onclose = ({ data }) => resolve(data ?? "");
    }),
    post({ mode: "no-cors" }),
    post({ mode: "no-cors", referrerPolicy: "no-referrer" }),
  ]);
}

/** Runs in a page. A plain-text form sends NAME=VALUE, which is the request with an unknown field. */
function sendByForm([action, body]) {
  const element = (tag, properties) => Object.assign(document.createElement(tag), properties);
  const form = element("form", { action, method: "POST", enctype: "text/plain" });
  form.append(element("input", { name: `${body.slice(0, -1)},"x":"`, value: '"}' }));
  document.body.appendChild(form).submit();
}

/** Counts the ways in which the page at `pageUrl` reads a key at `memberUrl`, and writes one. */
async function attempt(t, fixture, cluster, pageUrl, memberUrl) {
  const key = base64(pageUrl);
  await cluster.put(pageUrl, "hunter2");
  const page = await pageAt(t, fixture, pageUrl);
  const range = [`${memberUrl}/v3/kv/range`, JSON.stringify({ key })];
  const put = [`${memberUrl}/v3/kv/put`, JSON.stringify({ key, value: base64("x") })];
  const texts = await page.evaluate(sendByScript, range);
  await page.evaluate(sendByScript, put);
  const [response] = await Promise.all([
    page.waitForResponse((response) => response.request().isNavigationRequest()),
    page.evaluate(sendByForm, put),
  ]);
  return {
    reads: texts.filter((text) => text.includes(base64("hunter2"))).length,
    writes: (await cluster.get(pageUrl)).version - 1,
    formStatus: response.status(),
  };
}

const NOTHING = { reads: 0, writes: 0, formStatus: 403 };
const EVERYTHING = { reads: 3, writes: 6, formStatus: 200 };

export function foreign(fixture) {
  async function start(t, flags) {
    const cluster = new Cluster();
    t.after(() => cluster.stop());
    await cluster.start(["m1"], flags);
    return [cluster, cluster.members[0].url];
  }

  for (const hasConsole of [false, true]) {
    it(`can neither read nor change a key, with --enable-console=${hasConsole}`, async (t) => {
      const [cluster, url] = await start(t, { "enable-console": hasConsole });
      const port = await serveSite(t);
      for (const page of [`http://blog.test:${port}/`, `http://127.0.0.1:${port}/`])
        assert.deepEqual(await attempt(t, fixture, cluster, page, url), NOTHING, page);
      // This site's name has come to lead to the member, so the browser sees one origin.
      const posing = url.replace("127.0.0.1", "blog.test");
      assert.deepEqual(await attempt(t, fixture, cluster, `${posing}/version`, posing), NOTHING);
    });
  }

  it("can do both if --cors names its origin, or all", async (t) => {
    const port = await serveSite(t);
    const [named, other] = [`http://app.test:${port}`, `http://blog.test:${port}`];
    for (const cors of [named, "*"]) {
      const [cluster, url] = await start(t, { "enable-console": false, cors });
      assert.deepEqual(await attempt(t, fixture, cluster, named, url), EVERYTHING);
      const expected = cors === "*" ? EVERYTHING : NOTHING;
      assert.deepEqual(await attempt(t, fixture, cluster, other, url), expected);
    }
  });
}
