// Drives the console against one cluster of three members. The groups run in order, because the
// second turns authentication on and the last kills members. Each test has keys of its own.

import { after, before, describe } from "node:test";

import { access } from "./scenarios/access.js";
import { browsing } from "./scenarios/browsing.js";
import { causes } from "./scenarios/causes.js";
import { editing } from "./scenarios/editing.js";
import { failures } from "./scenarios/failures.js";
import { modules } from "./scenarios/modules.js";
import { origins } from "./scenarios/origins.js";
import { usability } from "./scenarios/usability.js";
import { Cluster } from "./support/cluster.js";
import { launchBrowser } from "./support/tab.js";

describe("the console", () => {
  const fixture = { cluster: new Cluster(), browser: undefined };
  before(async () => {
    fixture.browser = await launchBrowser();
    await fixture.cluster.start();
  });
  after(() => Promise.all([fixture.browser?.close(), fixture.cluster.stop()]));

  describe("without authentication", () => {
    origins(fixture);
    modules(fixture);
  });
  describe("with authentication", () => {
    before(() => fixture.cluster.enableAuthentication());
    for (const scenario of [access, browsing, editing, causes, usability]) scenario(fixture);
  });
  describe("in a failing cluster", () => failures(fixture));
});
