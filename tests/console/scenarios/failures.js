// What the console reports while the cluster, or the way to it, fails.

import assert from "node:assert/strict";
import { it } from "node:test";

import { eventually } from "../support/eventually.js";
import { Tab } from "../support/tab.js";

export function failures(fixture) {
  const { cluster } = fixture;

  it("does not blame the cluster for members that only the browser cannot reach", async (t) => {
    const tab = await Tab.open(t, fixture, { user: null });
    await tab.page.route(`${cluster.members[2].url}/**`, (route) => route.abort());
    await tab.logIn("root");
    await tab.expectColumn("Members", 1, ["Up", "Up", "Connected"]);
    await tab.expectText(tab.region("Members"), /This browser cannot reach m3/);
    await tab.expectText(tab.health, /^Healthy/);
    await tab.goTo("Load");
    await tab.page.getByText("The clients of m3 are missing").waitFor();
  });

  it("reports an alarm that a client has raised, and ends it", async (t) => {
    const { header } = await cluster.call("maintenance/status");
    const alarm = { action: "ACTIVATE", alarm: "NOSPACE", memberID: header.member_id };
    await cluster.call("maintenance/alarm", alarm);
    const tab = await Tab.open(t, fixture);
    await tab.expectText(tab.health, /^Unhealthy Alarm NOSPACE/);
    await tab.goTo("Space");
    await tab.expectText(tab.region("What to do"), /refuses writes.*quota is not the cause/);
    assert.deepEqual(await tab.commands(tab.group("Live data")), []);
    await cluster.paste((await tab.commands()).at(-1));
    await tab.expectText(tab.health, /^Healthy/);
  });

  it("leads from a member that is down to those that have forgotten the token", async (t) => {
    const tab = await Tab.open(t, fixture);
    await tab.expectText(tab.health, /^Healthy/);
    const [own, ...others] = cluster.members;
    for (const member of others) {
      // This makes a checkpoint, so the restart does not apply the login again.
      await eventually(() => cluster.call("maintenance/defragment", {}, { member }));
      await cluster.restart(member);
    }
    await cluster.kill(own);
    await tab.expectText(tab.health, /^State unknown m1 is down, or .* m2 and m3 are up\./);
    await tab.expectColumn("Members", 2, ["–", "–", "–"]);
    await tab.page.getByRole("link", { name: "Open the console of m3" }).click();
    await tab.button("Log in").waitFor();
    await cluster.restart(own);
  });

  it("follows the death of the leader, and then the loss of the quorum", async (t) => {
    await cluster.put("failover/key", "before");
    const leader = await cluster.leader();
    const [follower, other] = cluster.members.filter((member) => member !== leader);
    const tab = await Tab.open(t, fixture, { member: follower });
    const orphan = await Tab.open(t, fixture, { member: leader });
    for (const each of [tab, orphan])
      await each.expectText(each.health, new RegExp(`^Healthy .* ${leader.name} leads`));
    await tab.openKey("failover/", "key");

    await cluster.kill(leader);
    const successor = await cluster.leader();
    await tab.expectText(
      tab.health,
      `Degraded ${leader.name} is down. One more failure would stop the cluster.`,
    );
    await cluster.put("failover/key", "after", { member: successor });
    await tab.expectValue("after");
    await tab.goTo("Overview");
    await tab.expectColumn(
      "Members",
      1,
      cluster.members.map((member) => (member === leader ? "Down" : "Up")),
    );
    await eventually(async () =>
      assert.equal((await tab.rows("Members"))[cluster.members.indexOf(successor)][2], "Leader"),
    );
    await tab.screenshot("leader-killed");

    // The page of the dead member learns the same from the others, and leads to them.
    await orphan.expectText(
      orphan.health,
      new RegExp(`^Degraded ${leader.name} is down.*serves this page gives no status`),
    );
    await orphan.screenshot("own-member-killed");
    await orphan.page.getByRole("link", { name: `Open the console of ${follower.name}` }).click();
    await orphan.button("Log in").waitFor();

    await cluster.kill(other);
    await orphan.logIn("root");
    await tab.expectText(
      tab.health,
      /^Unhealthy The cluster has no quorum: it needs 2 of its 3 voters, and has 1\./,
    );
    await tab.page.reload();
    await tab.openKey("failover/", "key");
    await tab.expectValue("after");
    await orphan.expectText(orphan.dialog.getByRole("alert"), /lost its quorum/);
    await cluster.kill(follower);
    await tab.expectText(tab.health, /^No contact/);
  });
}
