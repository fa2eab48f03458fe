// The console at two members that serve their clients over TLS, and so over HTTP/2.

import assert from "node:assert/strict";
import { it } from "node:test";

import { Tab } from "../support/tab.js";

const OPTIONS = { ignoreHTTPSErrors: true };

export function tls(fixture) {
  const { cluster } = fixture;

  it("reaches the other member, watches, and shows commands that work", async (t) => {
    await cluster.put("secure/key", "before");
    const tab = await Tab.open(t, fixture, OPTIONS);
    await tab.expectColumn("Members", 1, ["Up", "Up"]);
    assert.equal(await tab.region("Notices").count(), 0);
    await tab.openKey("secure/", "key");
    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await cluster.put("secure/key", "after");
    await tab.expectColumn("Changes", 1, ["secure/key"]);
    await tab.goTo("Space");
    await tab.expectText(tab.region("What to do"), /Add --cacert/);
    const [compaction] = await tab.commands(tab.group("History"));
    // The second run finds nothing left to do, which is no failure.
    for (let run = 0; run < 2; run++)
      await cluster.paste(`${compaction} --cacert ${cluster.certificateFile}`);
    await tab.button("Measure").click();
    await tab.expectText(tab.group("History"), /^History 0 B/);
  });

  it("gives notice of certificates and clocks", async (t) => {
    const { members } = await cluster.call("cluster/member/list");
    const peer = BigInt(members.find(({ name }) => name === "m2").ID).toString(16);
    const certificate = (labels, expiry, isDue) => [
      `corestone_certificate_expiry_timestamp_seconds{${labels}} ${Date.parse(expiry) / 1000}`,
      `corestone_certificate_renewal_due{${labels}} ${Number(isDue)}`,
    ];
    const odd = String.raw`/O=\"a\",b} <b>\\/CN=ca`;
    const lines = [
      certificate(`flag="trusted-ca-file",kind="authority",subject="${odd}"`, "2999-01-02", true),
      certificate('flag="peer-auto-tls",kind="certificate",subject=""', "2001-02-03", true),
      certificate('flag="cert-file",kind="certificate",subject="/CN=fine"', "2999-01-02", false),
      'corestone_certificate_files_unusable{flag="cert-file"} 0',
      'corestone_certificate_files_unusable{flag="peer-cert-file"} 1',
      `corestone_peer_reconnect_refused{To="${peer}"} 1`,
      `corestone_peer_clock_offset_seconds{To="${peer}"} -90`,
      'corestone_peer_clock_offset_seconds{To="1"} 0.5',
    ];
    const tab = await Tab.open(t, fixture, OPTIONS);
    await tab.page.route("**/metrics", (route) => route.fulfill({ body: lines.flat().join("\n") }));
    await tab.page.reload();
    await tab.region("Notices").waitFor();
    const notices = await tab.region("Notices").locator(".caution").allTextContents();
    assert.deepEqual(
      notices.map((notice) => notice.split(". ")[0]),
      [
        String.raw`The authority /O="a",b} <b>\\/CN=ca of --trusted-ca-file expires on 2999-01-02 00:00 UTC`,
        "The certificate of --peer-auto-tls expired on 2001-02-03 00:00 UTC",
        "The files of --peer-cert-file cannot be loaded, so this member would not start again",
        "With the present certificates, a new connection to m2 fails",
        "The clock of m2 is at least 90 s behind this member's",
      ],
    );
    await tab.expectOnlyText();
    await tab.screenshot("notices");
  });
}
