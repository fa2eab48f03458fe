// Checks the page's pure modules, in the browser, on inputs that a cluster does not readily produce.

import assert from "node:assert/strict";
import { it } from "node:test";

import { Tab } from "../support/tab.js";

export function modules(fixture) {
  it("computes correctly at the edges", async (t) => {
    const { page } = await Tab.open(t, fixture);

    await t.test("every notation returns the bytes that it was given", async () => {
      const wrong = await page.evaluate(async () => {
        const { fromEscaped, fromHex, fromText, isPlainText, toEscaped, toHex, toText } =
          await import("/ui/bytes.js");
        const pieces = [
          ..."\\xnu{} \n\r\t\0\x7f\x80\xc2\xe2\xed\xa0\xf4\x90\xff",
          ...[..."é😀\ufeff\u202e\u00a0\u2028"].map(fromText),
        ];
        const samples = pieces.flatMap((a) => pieces.flatMap((b) => pieces.map((c) => a + b + c)));
        samples.push(
          "",
          fromText("é".repeat(5000)),
          Array.from({ length: 256 }, (_, byte) => String.fromCharCode(byte)).join(""),
        );
        const area = document.createElement("textarea");
        const typed = (text) => Object.assign(area, { value: text }).value;
        return samples.filter(
          (bytes) =>
            fromEscaped(toEscaped(bytes)) !== bytes ||
            /[\p{C}\u00a0\u2028]/u.test(toEscaped(bytes)) ||
            fromEscaped(typed(toEscaped(bytes, true))) !== bytes ||
            fromHex(toHex(bytes)) !== bytes ||
            (isPlainText(bytes) && fromText(typed(toText(bytes))) !== bytes),
        );
      });
      assert.deepEqual(wrong, []);
    });

    await t.test("percentiles come from the change of a histogram", async () => {
      const results = await page.evaluate(async () => {
        const { meanAndP99, parseMetrics } = await import("/ui/metrics.js");
        const name = "etcd_disk_wal_fsync_duration_seconds";
        const reading = (fast, all, sum) =>
          parseMetrics(
            `${name}_bucket{le="1"} ${fast}\n${name}_bucket{le="3"} ${all}\n${name}_bucket{le="+Inf"} ${all}\n${name}_sum ${sum}\n${name}_count ${all}\n`,
          );
        const [before, after] = [reading(1000, 1000, 10), reading(1098, 1100, 60)];
        return [
          meanAndP99(before, after, name),
          meanAndP99(after, before, name),
          meanAndP99(after, after, name),
        ];
      });
      assert.deepEqual(results, [
        [0.5, 2],
        [NaN, NaN],
        [NaN, NaN],
      ]);
    });

    await t.test("the token goes to no URL that is less safe than the page's", async () => {
      const origins = await page.evaluate(async () => {
        const { originsOf } = await import("/ui/members.js");
        const clientURLs = [
          "http://localhost:1",
          "http://a.invalid:2",
          "https://a.invalid:3/x",
          "unix://a:4",
          "javascript:5",
          "6",
        ];
        return ["http:", "https:"].map((protocol) =>
          originsOf({ clientURLs }, { protocol, hostname: "b.invalid" }),
        );
      });
      assert.deepEqual(origins, [
        ["http://a.invalid:2", "https://a.invalid:3"],
        ["https://a.invalid:3"],
      ]);
    });

    await t.test("lag and a nearly full store degrade the cluster", async () => {
      const verdicts = await page.evaluate(async () => {
        const { judge } = await import("/ui/health.js");
        const reading = (indexes, dbSizeInUse = 1) => ({
          overview: {},
          probes: indexes.map((index, n) => ({
            member: { ID: String(n + 1), name: `m${n + 1}` },
            status: {
              leader: "1",
              raftIndex: index,
              raftAppliedIndex: index,
              dbSizeInUse,
              dbSizeQuota: 100,
            },
          })),
        });
        const before = reading([100, 100, 40]);
        return [reading([900, 800, 100]), reading([900, 800, 60], 85)].map((now) =>
          judge(now, before),
        );
      });
      assert.equal(verdicts[0].title, "Healthy");
      assert.deepEqual(verdicts[1].sentences, [
        "m3 is 40 log entries behind.",
        "The store uses 85% of its quota.",
      ]);
    });
  });
}
