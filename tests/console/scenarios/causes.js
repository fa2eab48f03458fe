// Plants the causes of an incident, and checks that the Space and Load pages name them.

import assert from "node:assert/strict";
import { Agent } from "node:http";
import { it } from "node:test";
import { setTimeout } from "node:timers/promises";

import { base64 } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

const HOT_KEY = "app/locks/scheduler";
const PUTS_MAX = 20_000;
const PUTS_UNREAD_MAX = 60;

/** Rewrites the hot key over one connection until the test ends. Returns the connection's address. */
async function startBusyClient(t, cluster, member) {
  const agent = new Agent({ keepAlive: true, maxSockets: 1 });
  const options = { member, agent, token: await cluster.tokenOf("batch", { member }) };
  const first = await cluster.open("maintenance/status", {}, options);
  const address = `127.0.0.1:${first.socket.localPort}`;
  first.resume();
  let isStopped = false;
  const done = (async () => {
    for (let puts = 0; puts < PUTS_MAX && !isStopped; puts++) {
      // The pause leaves CPU time for the browser.
      await Promise.all([cluster.put(HOT_KEY, "held", options), setTimeout(10)]);
    }
  })();
  t.after(async () => {
    isStopped = true;
    await done;
    agent.destroy();
  });
  return address;
}

export function causes(fixture) {
  const { cluster } = fixture;

  it("names the client, the key and the prefix that cause an incident", async (t) => {
    await cluster.addUser("batch", [["READWRITE", "app/", "app0"]]);
    // The client calls another member than the page does.
    const address = await startBusyClient(t, cluster, cluster.members[2]);
    for (let index = 0; index < 24; index++)
      await cluster.put(`app/uploads/${index}`, "x".repeat(100_000 + index));
    await cluster.putAll(
      Array.from({ length: 100 }, (_, index) => [`app/users/${index}`, "y".repeat(3000)]),
    );

    const tab = await Tab.open(t, fixture);
    await tab.goTo("Load");
    const load = tab.region("What causes the load");
    await tab.expectText(
      load,
      new RegExp(
        `The client ${address} makes .*The user batch makes .*prefix is app/locks/,.*The key ${HOT_KEY} alone`,
      ),
    );
    assert.equal((await tab.rows("Clients"))[0][0], address);
    assert.equal((await tab.rows("Members"))[0][0], "m3");
    await tab.screenshot("load");
    await tab.button("Latency").click();
    await tab.expectText(load, /The slowest prefix is \S+, with a mean of [\d.]+ m?s/);

    await tab.goTo("Space");
    const space = tab.region("What takes the space");
    await tab.expectText(
      space,
      new RegExp(
        `app/uploads/ holds \\d+% of the bytes: 2.3 MiB in 24 keys\\.${HOT_KEY} is rewritten most often`,
      ),
    );
    assert.equal((await tab.rows("Largest keys"))[0][0], "app/uploads/23");
    await tab.screenshot("space");
    await tab.page.locator(".icicle .block", { hasText: "users/" }).click();
    await tab.expectText(space, /In all, 100 keys/);

    await tab.goTo("Overview");
    await tab.expectText(tab.region("Throughput"), /Writes [1-9][\d.,]*\/s/);
    const durations = /Mean [\d.]+ m?sp99 [\d.]+ m?s/;
    await tab.expectText(tab.region("Sync time"), durations);
    await eventually(async () => {
      // Only the requests to the page's own member have a latency.
      await cluster.get(HOT_KEY);
      assert.match(await tab.region("Latency").textContent(), durations);
    });
    await tab.expectText(tab.region("Size"), /In use [\d.]+ MiB.*The quota allows 256 MiB/);
    await tab.screenshot("overview");
  });

  it("names a watcher that does not read", async (t) => {
    const create_request = { key: base64("unread"), prev_kv: true };
    const response = await cluster.open("watch", { create_request });
    const address = `127.0.0.1:${response.socket.localPort}`;
    t.after(() => response.destroy());
    const tab = await Tab.open(t, fixture);
    await tab.goTo("Load");
    // The kernel's buffers take an unknown amount first.
    let puts = 0;
    for (; puts < 4; puts++) await cluster.put("unread", "z".repeat(250_000));
    await eventually(async () => {
      if (puts++ < PUTS_UNREAD_MAX) await cluster.put("unread", "z".repeat(250_000));
      assert.deepEqual((await tab.rows("Slow watchers"))[0]?.slice(0, 3), [
        "unread",
        `root at ${address}`,
        "m1",
      ]);
    });
    await tab.expectText(tab.region("What causes the load"), /1 watcher cannot keep up/);
    // The key has no prefix, and its bytes are history.
    await tab.goTo("Space");
    await tab.expectText(
      tab.region("What takes the space"),
      /The key unread alone holds .* with its history/,
    );
    await tab.screenshot("space-history");
  });
}
