// Drives the console. The first groups share a cluster of three members and run in order, because the
// second turns authentication on and the third kills members. The others have clusters of their own.

import { after, before, describe } from "node:test";

import { access } from "./scenarios/access.js";
import { administration } from "./scenarios/administration.js";
import { advice } from "./scenarios/advice.js";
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
import { shards } from "./scenarios/shards.js";
import { tls } from "./scenarios/tls.js";
import { usability } from "./scenarios/usability.js";
import { Cluster } from "./support/cluster.js";
import { launchBrowser } from "./support/tab.js";

const browser = await launchBrowser();
after(() => browser.close());

/** The browser, and a cluster for the tests of the enclosing group. */
function useFixture(start = (cluster) => cluster.start()) {
  const fixture = { cluster: new Cluster(), browser };
  before(() => start(fixture.cluster));
  after(() => fixture.cluster.stop());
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
    for (const scenario of [access, browsing, causes, editing, usability]) scenario(fixture);
  });
  describe("in a failing cluster", () => failures(fixture));
});

describe("the console's views of data", () => {
  const fixture = useFixture((cluster) => cluster.start(["m1"]));
  // run.sh has recorded the skip.
  const skip = !process.env.CORESTONE_TEST_KUBE_APISERVER;
  describe("of a Kubernetes API server", { skip }, () => kubernetes(fixture));
  describe("of odd values", () => decoding(fixture));
});

describe("the console's tools", () => {
  const fixture = useFixture((cluster) => cluster.start(["m1"]));
  describe("with authentication", () => {
    before(() => fixture.cluster.enableAuthentication());
    for (const scenario of [finding, administration, shards]) scenario(fixture);
  });
});

describe("the console's advice", () => {
  const fixture = useFixture(async (cluster) => {
    await cluster.start(["m1"], { "quota-backend-bytes": 16 << 20 });
    await cluster.enableAuthentication();
  });
  advice(fixture);
});

describe("the console over TLS", () => {
  tls(useFixture((cluster) => cluster.startWithTls(["m1", "m2"])));
});
