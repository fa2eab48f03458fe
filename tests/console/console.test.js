// Drives the console. The first groups share a cluster of three members and run in order, because the
// second turns authentication on and the third kills members. The others have one member each.

import { after, before, describe } from "node:test";

import { access } from "./scenarios/access.js";
import { administration } from "./scenarios/administration.js";
import { browsing } from "./scenarios/browsing.js";
import { causes } from "./scenarios/causes.js";
import { decoding } from "./scenarios/decoding.js";
import { editing } from "./scenarios/editing.js";
import { failures } from "./scenarios/failures.js";
import { finding } from "./scenarios/finding.js";
import { foreign } from "./scenarios/foreign.js";
import { kubernetes } from "./scenarios/kubernetes.js";
import { modules } from "./scenarios/modules.js";
import { origins } from "./scenarios/origins.js";
import { usability } from "./scenarios/usability.js";
import { Cluster } from "./support/cluster.js";
import { launchBrowser } from "./support/tab.js";

/** A browser and a cluster for the tests of the enclosing group. */
function useFixture(memberNames) {
  const fixture = { cluster: new Cluster(), browser: undefined };
  before(async () => {
    fixture.browser = await launchBrowser();
    await fixture.cluster.start(memberNames);
  });
  after(() => Promise.all([fixture.browser?.close(), fixture.cluster.stop()]));
  return fixture;
}

describe("the console", () => {
  const fixture = useFixture();
  describe("without authentication", () => {
    origins(fixture);
    modules(fixture);
  });
  describe("and a page of another site, which", () => foreign(fixture));
  describe("with authentication", () => {
    before(() => fixture.cluster.enableAuthentication());
    for (const scenario of [access, browsing, editing, causes, usability]) scenario(fixture);
  });
  describe("in a failing cluster", () => failures(fixture));
});

describe("the console's views of data", () => {
  const fixture = useFixture(["m1"]);
  // run.sh has recorded the skip.
  const skip = !process.env.CORESTONE_TEST_KUBE_APISERVER;
  describe("of a Kubernetes API server", { skip }, () => kubernetes(fixture));
  describe("of odd values", () => decoding(fixture));
});

describe("the console's tools", () => {
  const fixture = useFixture(["m1"]);
  describe("with authentication", () => {
    before(() => fixture.cluster.enableAuthentication());
    for (const scenario of [finding, administration]) scenario(fixture);
  });
});
