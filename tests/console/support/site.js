// Pages that are not the console's. The browser resolves every name under .test to loopback.

import { once } from "node:events";
import { createServer } from "node:http";

import { DEADLINE_MS } from "./eventually.js";

const blank = (_, response) => response.setHeader("content-type", "text/html").end("<p>Elsewhere");

/** Serves HTTP on loopback until the test ends. Returns the port. */
export async function serveSite(t, handler = blank) {
  const server = createServer(handler);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return server.address().port;
}

export async function pageAt(t, { browser }, url) {
  const page = await browser.newPage();
  page.setDefaultTimeout(DEADLINE_MS);
  t.after(() => page.close());
  await page.goto(url);
  return page;
}
