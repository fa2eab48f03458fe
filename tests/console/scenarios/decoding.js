// Values that no API server would write: hostile, damaged and very large ones.

import assert from "node:assert/strict";
import { it } from "node:test";

import { base64 } from "../support/cluster.js";
import { HOSTILE, HOSTILE_SHOWN } from "../support/objects.js";
import { Tab } from "../support/tab.js";

const concat = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const varint = (n) => (n < 128 ? [n] : [(n & 127) | 128, ...varint(n >> 7)]);
const field = (number, ...parts) =>
  concat(varint(number * 8 + 2), varint(concat(...parts).length), ...parts);
const pair = (number, first, second) => field(number, field(1, first), field(2, second));
const object = (kind, ...fields) => concat("k8s\0", pair(1, "v1", kind), field(2, ...fields));

export function decoding(fixture) {
  const { cluster } = fixture;
  const open = async (tab, key, ...versions) => {
    for (const value of versions) await cluster.put(key, value);
    await tab.follow(`key=${key}`);
    await tab.expectText(tab.details, new RegExp(`^${key}Close.*History`, "s"));
  };

  it("shows hostile bytes in every decoded field as text", async (t) => {
    const [odd, shown] = [concat(HOSTILE, [0xff]), `${HOSTILE_SHOWN}\\xff`];
    const owner = field(13, field(1, odd), field(3, odd));
    const metadata = field(
      1,
      field(1, odd),
      field(3, odd),
      pair(11, odd, odd),
      pair(12, "__proto__", odd),
      owner,
    );
    const tab = await Tab.open(t, fixture);
    await open(tab, "hostile/object", object("Pod"), object(odd, metadata, field(99, odd)));
    await tab.expectItems("Labels", [`${shown}=${shown}`]);
    await tab.expectItems("Owners", [`${shown}/${shown}`]);
    await tab.button("metadata").click();
    await tab.button("Compare with version 1").click();
    const differences = await tab.differences();
    for (const path of ["kind", "metadata.name", "metadata.annotations.__proto__", "#99"])
      assert.ok(differences.includes(`+ ${path}: ${shown}`), path);
    await tab.expectOnlyText();
    await tab.expectLayouts("hostile");
    await open(tab, "hostile/encrypted", concat("k8s:enc:kms:v2:", odd, ":"));
    await tab.expectText(tab.details, /kms:v2 and the plugin <img/);
    await tab.expectOnlyText();
  });

  it("hides Secrets that are JSON, damaged or under another prefix", async (t) => {
    const binary = object("Secret", pair(2, "a", "hunter"), field(9, "hunter"));
    const json = JSON.stringify({
      data: { a: base64("hunter") },
      kind: "Secret",
      apiVersion: "v1",
    });
    const tab = await Tab.open(t, fixture);
    for (const [key, value] of Object.entries({
      "hidden/binary": binary,
      "hidden/binary-cut": binary.subarray(0, -1),
      "hidden/json": json,
      "hidden/json-cut": json.slice(0, -1),
      "/registry/secrets/any/text": "hunter",
      "/kubernetes.io/secrets/any/text": "hunter",
    })) {
      await open(tab, key, "earlier", value);
      await tab.button("Compare with version 1").click();
      await tab.expectAbsent("hunter");
      await tab.button(key === "hidden/json" ? "JSON" : "Text").click();
      await tab.expectAbsent("hunter");
      await tab.button("Show Secret").click();
      await assert.rejects(tab.expectAbsent("hunter"), key);
    }
  });

  it("bounds decoding and comparing", async (t) => {
    const custom = (spec) => `{"apiVersion":"a/v1","kind":"A","spec":${spec}}`;
    const lines = (word) => Array.from({ length: 110_000 }, (_, n) => word + n).join("\n");
    let nested = "x";
    for (let depth = 0; depth < 500; depth++) nested = field(2, nested);
    const tab = await Tab.open(t, fixture);
    for (const [name, value, expected] of [
      ["wide", object("Pod", "\x78\x01".repeat(500_000)), /It has over 50,000 fields/],
      ["deep", custom("[".repeat(1000) + "]".repeat(1000)), /It has over 64 levels/],
      ["nested", object("A", nested), /Hex.*(#2){13}: \\x12/],
      ["length", object("Pod", [10, ...Array(9).fill(255), 1]), /It is not valid protobuf/],
      ["rows", custom(`[${Array(9000).fill(1)}]`), /\[498\]: 1Not all fields are shown/],
      ["long", custom(`"${"x".repeat(1e6)}"`), /: x{512} Show all 1,000,000 bytes/],
      ["exact", custom('[12345678901234567890,"1"]'), /: 12345678901234567890\[1\]: "1"/],
    ]) {
      await open(tab, `bounds/${name}`, value);
      await tab.expectText(tab.details, expected);
    }
    await open(tab, "bounds/lines", lines("a"), lines("b"));
    await tab.button("Compare with version 1").click();
    assert.equal((await tab.differences()).length, 300);
    await tab.expectText(tab.details, /only a part.*by position.*199,700 more/);
  });

  it("finds a shortest edit between any two short lists", async (t) => {
    const { page } = await Tab.open(t, fixture);
    const wrong = await page.evaluate(async () => {
      const { diff } = await import("/ui/diff.js");
      const words = Array.from({ length: 63 }, (_, n) => (n + 1).toString(2).slice(1));
      const common = (a, b) => {
        if (!a || !b) return 0;
        if (a[0] === b[0]) return 1 + common(a.slice(1), b.slice(1));
        return Math.max(common(a.slice(1), b), common(a, b.slice(1)));
      };
      const isWrong = ([a, b]) => {
        const { signs } = diff([...a], [...b]);
        const [ofA, ofB] = ["+", "-"].map((other) => signs.filter((sign) => sign !== other));
        const kept = (word, own) =>
          word.replace(/./g, (letter, n) => (own[n] === " " ? letter : ""));
        const covers = ofA.length === a.length && ofB.length === b.length;
        return !covers || kept(a, ofA) !== kept(b, ofB) || kept(a, ofA).length !== common(a, b);
      };
      return words.flatMap((a) => words.map((b) => [a, b])).filter(isWrong);
    });
    assert.deepEqual(wrong, []);
  });
}
