//! The procedure of docs/growing.md, for a keyspace with a queue and with keys that have a TTL. It is rehearsed
//! on a nearly full disk, and afterwards the keyspace is taken back twice.

use serde_json::Value;
use shard::resource_plan::HEADROOM_BYTES_PER_WAL;

use crate::faults::with_free_space;
use crate::oracle::eventually;
use crate::site::Site;

const SESSIONS: usize = 3;
/// The free space beyond a member's headroom. The live keyspaces can work with this. A restore also asks for
/// 16 MiB for the WAL of each core, which is at least 32 MiB.
const SPARE_BYTES: u64 = 24 << 20;

pub fn reshard(site: &mut Site) {
    let ([at, full, _], shards) = (site.pick(), 2 + site.random.below(3));
    let site = &*site;
    let app = |words: &str| eventually(words, || site.ctl_in(at, "app", words));
    site.ctl(at, "keyspace create app");
    for key in (0..SESSIONS).chain(0..SESSIONS) {
        app(&format!("put --ttl=3600 sessions/{key} open"));
    }
    let leases = app("lease list");
    app("snapshot save app.db");
    let free_bytes = (site.hosts[full].cores - 1) * HEADROOM_BYTES_PER_WAL + SPARE_BYTES;
    with_free_space(site, full, free_bytes, || rehearse(site, at, full));

    app("queue add mail job");
    app("snapshot save app.db");
    let restore = format!("keyspace restore app app.db --shards={shards}");
    let checked = site.try_ctl(at, &format!("{restore} --check-only"));
    assert!(checked.is_err_and(|it| it.contains(r#""mail/""#)), "Misled: the check names no queue");
    app("del mail/ --prefix");
    app("snapshot save app.db");
    eventually("the check", || site.try_ctl(at, &format!("{restore} --check-only")));
    site.ctl(at, "keyspace drop app --yes");
    site.ctl(at, &restore);
    let in_shard =
        |shard| eventually("listing", || site.ctl_in(at, &format!("app/{shard}"), "lease list"));
    let count: usize = (0..shards).map(|shard| in_shard(shard).lines().count() - 1).sum();
    assert_eq!(count, leases.lines().count() - 1, "Endless: the leases have multiplied");

    let mut seen = 0;
    for _ in 0..2 {
        site.ctl(at, "keyspace drop app --yes");
        site.ctl(at, "keyspace restore app app.db");
        let put: Value = serde_json::from_str(&app("put k v -w json")).unwrap();
        let revision = put["header"]["revision"].as_i64().unwrap();
        assert!(seen < revision, "Lost: revision {seen} was used again");
        seen = revision;
        site.wait_for_signal(at);
    }
    site.ctl(at, "keyspace drop app --yes");
    site.wait_for_signal(at);
}

fn rehearse(site: &Site, at: usize, full: usize) {
    let restore = "keyspace restore rehearsal app.db --shards=4";
    // A member measures its disk periodically, so the check passes until it has done so again.
    eventually("failing the check", || {
        match site.try_ctl(at, &format!("{restore} --check-only")) {
            Err(error) if error.contains("disk space") => Ok(()),
            Ok(other) | Err(other) => Err(other),
        }
    });
    let outcome = site.try_ctl(at, restore);
    let names_disk = |error: &String| error.contains(&format!("disk space at member m{full}"));
    assert!(outcome.as_ref().is_err_and(names_disk), "Misled: the rehearsal began: {outcome:?}");
    site.oracle.assert_writable();
}
