// The objects of a real kube-apiserver.

import assert from "node:assert/strict";
import { after, before, it } from "node:test";

import { base64 } from "../support/cluster.js";
import { eventually } from "../support/eventually.js";
import { ApiServer } from "../support/kubernetes.js";
import * as objects from "../support/objects.js";
import { Tab } from "../support/tab.js";

const { CUSTOM, DEFINITION, ENCRYPTED, HOSTILE_SHOWN, NAMED, POD, SECRET, UNLISTED } = objects;

/** Runs in the page. Returns the console's reading of a value as JSON. */
async function decodeInPage(value) {
  const { toText } = await import("/ui/bytes.js");
  const { contentOf } = await import("/ui/kubernetes.js");
  const { Literal } = await import("/ui/tree.js");
  return JSON.stringify(contentOf("", atob(value)).decode(), (_, part) => {
    if (part instanceof Map)
      return Object.fromEntries([...part].map(([name, child]) => [toText(name), child]));
    if (part instanceof Literal) return JSON.parse(part.text);
    return typeof part === "string" ? toText(part) : part;
  });
}

/** Parses JSON without the empty fields that Go prints for absent ones. */
function parseWithoutEmpty(json) {
  return JSON.parse(json, (name, part) =>
    name !== "emptyDir" && ["null", "{}", '""'].includes(JSON.stringify(part)) ? undefined : part,
  );
}

export function kubernetes(fixture) {
  const { cluster } = fixture;
  const api = new ApiServer();
  before(async () => {
    await api.start(cluster.members[0].url);
    for (const { collection, body } of [DEFINITION, ...NAMED, ENCRYPTED, UNLISTED])
      await api.call("POST", collection, body);
    await api.call("PATCH", `${POD.path}/status`, { status: objects.POD_STATUS });
    await eventually(() => api.call("GET", CUSTOM.collection));
    await api.call("POST", CUSTOM.collection, CUSTOM.body);
  });
  after(() => api.stop());

  it("finds a Pod by name, reads its labels, and shows what changed", async (t) => {
    const tab = await Tab.open(t, fixture);
    await tab.goTo("Keys");
    await tab.search(POD.body.metadata.name);
    await tab.expectColumn("Keys", 0, [POD.key]);
    await tab.button(POD.key).click();
    await tab.expectText(
      tab.group("Kubernetes object"),
      /^KindPodAPI versionv1NamespaceshopNamecheckout-7d4b9-x2k8f/,
    );
    await tab.expectItems("Labels", ["app=checkout", "tier=web"]);
    await tab.expectItems("Owners", ["ReplicaSet/checkout-7d4b9"]);
    await tab.expectText(tab.group("Fields"), /image: shop\/checkout:1\.4.*phase: Running/);
    await tab.expectLayouts("pod");
    await tab.button("spec").click();

    await api.call("PATCH", POD.path, {
      metadata: { labels: { tier: null, track: "canary" } },
      spec: { containers: [{ name: "web", image: "shop/checkout:1.5" }] },
    });
    await tab.expectItems("Labels", ["app=checkout", "track=canary"]);
    assert.equal(await tab.button("spec").getAttribute("aria-expanded"), "false");
    await tab.button("status").click();
    await tab.button("Compare with version 2").click();
    assert.deepEqual(
      (await tab.differences()).filter((line) => !line.includes("generation")),
      [
        "- metadata.labels.tier: web",
        "+ metadata.labels.track: canary",
        "- spec.containers[web].image: shop/checkout:1.4",
        "+ spec.containers[web].image: shop/checkout:1.5",
      ],
    );
    await tab.expectLayouts("pod-changes");
    await tab.goTo("Space");
    await tab.expectText(tab.region("What to do"), /only with kubectl.*--keyspace=default /);
    assert.equal(await tab.group("Live data").locator("code").count(), 0);
  });

  it("decodes each kind as the API server does", async (t) => {
    const { page } = await Tab.open(t, fixture);
    for (const { key, path } of [...NAMED, CUSTOM]) {
      const expected = await api.call("GET", path);
      // The store's revision is not a part of the value.
      delete expected.metadata.resourceVersion;
      // The server adds this default when it reads the claim.
      if (expected.kind === "PersistentVolumeClaim") delete expected.status.phase;
      if (expected.kind === "Secret")
        for (const name in expected.data) expected.data[name] = atob(expected.data[name]);
      const decoded = await page.evaluate(decodeInPage, base64((await cluster.get(key)).value));
      assert.deepEqual(parseWithoutEmpty(decoded), parseWithoutEmpty(JSON.stringify(expected)));
    }
  });

  it("shows custom resources, other kinds and encrypted values", async (t) => {
    const tab = await Tab.open(t, fixture);
    await tab.follow(`key=${CUSTOM.key}`);
    await tab.expectText(tab.group("Kubernetes object"), /^KindCart.*app=checkout/);
    assert.ok(
      (await tab.group("Fields").textContent()).includes(`${HOSTILE_SHOWN}: ${HOSTILE_SHOWN}`),
    );
    await tab.expectOnlyText();
    await tab.screenshot("custom-resource");
    await tab.follow(`key=${UNLISTED.key}`);
    await tab.expectText(tab.group("Kubernetes object"), /^KindPodDisruptionBudget.*tier=web/);
    await tab.expectText(tab.group("Fields"), /#1: app#2: checkout/);
    await tab.follow(`key=${ENCRYPTED.key}`);
    await tab.expectText(tab.details, /encrypted this value with aescbc:v1 and the key first/);
    await api.call("PATCH", ENCRYPTED.path, { metadata: { labels: { a: "b" } } });
    await tab.button("Compare with version 1").click();
    await tab.expectText(tab.details, /An encrypted value cannot be compared/);
    await tab.expectLayouts("encrypted");
  });

  it("hides a Secret everywhere until it is asked for", async (t) => {
    const tab = await Tab.open(t, fixture);
    const expectHidden = () => tab.expectAbsent("hunter");
    await tab.follow(`key=${SECRET.key}`);
    await tab.region("Live changes").getByText("Live", { exact: true }).waitFor();
    await api.call("PATCH", SECRET.path, { stringData: { password: "hunter-2" } });
    await tab.expectColumn("Changes", 1, [SECRET.key]);
    await tab.button("Compare with version 1").click();
    await tab.expectLayouts("secret");
    await tab.button("metadata").click();
    await tab.expectText(tab.group("Fields"), /last-applied-configuration: \(hidden\)/);
    assert.deepEqual(await tab.differences(), [
      "- data.password: (hidden)",
      "+ data.password: (hidden)",
    ]);
    for (const view of ["Text", "Hex", "Fields"]) {
      await tab.button(view).click();
      await expectHidden();
    }
    for (const action of ["Edit", "Delete"]) {
      await tab.button(action).click();
      await expectHidden();
      await tab.screenshot(`secret-${action.toLowerCase()}`);
      await tab.button("Show Secret", tab.dialog).click();
      await assert.rejects(expectHidden);
      await tab.button("Cancel").click();
      await tab.page.locator("dialog").waitFor({ state: "detached" });
    }
    await tab.button("New key").click();
    await tab.input("Key").fill(SECRET.key);
    await tab.button("Review").click();
    await tab.button("Create").click();
    await tab.expectText(tab.dialog, /already exists/);
    await expectHidden();
    await tab.page.keyboard.press("Escape");
    await tab.button("Discard").click();

    await tab.button("Show Secret", tab.details).click();
    await tab.expectText(tab.group("Fields"), /password: hunter-2/);
    assert.deepEqual(await tab.differences(), [
      "- data.password: hunter-1",
      "+ data.password: hunter-2",
    ]);
    await tab.button("Hide Secret").click();
    await expectHidden();
    await tab.button("Show Secret").click();
    await tab.button("Close").click();
    await tab.page.goBack();
    await tab.button("Show Secret").waitFor();
    await expectHidden();
  });
}
