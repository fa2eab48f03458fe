//! Takes a keyspace back twice from its archive, as docs/restore.md says. It has a queue, and keys with a TTL
//! that a mistake has overwritten while the backup was down.

use api::random::Random;
use corestone_client::{ExtendedOp, ExtendedTxn, Options};
use kit::archive::Archive;
use kit::blocking::Client;
use kit::random::chance;
use kit::runtime::block_on;
use kit::tool::{Outcome, Tool, binary_endpoint};

use crate::TIMEOUT;
use crate::oracle::{Oracle, Violation};
use crate::plan::between;
use crate::programs::{start, unstarted};

const TTL_S: i64 = 86_400;

/// Puts hundreds of keys with a TTL, and returns the revision.
fn put_sessions(endpoint: String, hundreds: i64) -> i64 {
    block_on(async {
        let options = Options { request_timeout: TIMEOUT, ..Options::new([endpoint]) };
        let client = options.in_keyspace("app").in_order().connect().await.unwrap();
        let mut revision = 0;
        for hundred in 0..hundreds {
            let keys = Vec::from_iter((0..100).map(|key| format!("sessions/{hundred}/{key}")));
            let puts = keys.iter().map(|key| ExtendedOp::put_with_ttl(key, "", TTL_S));
            let txn = puts.fold(ExtendedTxn::new(), ExtendedTxn::then);
            revision = client.extended_txn(&txn).await.unwrap().header.revision;
        }
        revision
    })
}

pub fn check(random: &mut Random, oracle: &Oracle) {
    let (mut member, archive) = (unstarted(), Archive::in_directory());
    start(&mut member);
    let (ctl, endpoint) = (Tool::ctl(&member), || binary_endpoint(&member));
    let (app, client) =
        (ctl.with("--keyspace=app"), || Client::at(member.client_url(), Some("app")));
    ctl.ok("keyspace create app");
    let backup = archive.spawn(&member, &["--keyspace=app"]);
    backup.wait_for("added a base");
    backup.stop();
    let jobs = between(random, 1, 5);
    (0..jobs).for_each(|_| drop(app.ok("queue add mail job")));
    // A lease ends once 1,024 more have been displaced.
    let hundreds = between(random, 12, 20);
    let good = put_sessions(endpoint(), hundreds);
    let bad = put_sessions(endpoint(), hundreds);
    let backup = archive.spawn(&member, &["--keyspace=app"]);
    backup.catch_up("app", 0);
    backup.stop();

    let mut seen = bad;
    for (number, revision) in [bad, good].into_iter().enumerate() {
        let path = archive.scratch(&format!("{number}.db"));
        let moment = format!("--to-revision={revision}");
        let flags = ["--keyspace=app", "--unknown-ttl=24h", &moment, "--output"];
        Outcome::checked(archive.command("restore", &flags).arg(&path)).succeeds();
        ctl.ok("keyspace drop app --yes");
        let restore = format!("keyspace restore app {}", path.display());
        if chance(random, 50) && ctl.run(&format!("{restore} --shards=3")).is_success() {
            return oracle.fail(Violation::LostData, "resharding has hidden a queue".to_owned());
        }
        ctl.ok(&restore);
        let state = client().state();
        if state.revision <= seen {
            let text = format!("a restore took the revision from {seen} to {}", state.revision);
            return oracle.fail(Violation::WrongData, text);
        }
        seen = state.revision;
        let ttl_of = |lease| state.leases.get(&lease).filter(|ttl_s| **ttl_s < TTL_S);
        if let Some(ttl_s) = state.keys.values().find_map(|kv| ttl_of(kv.lease)) {
            return oracle.fail(Violation::LostData, format!("an overwritten key got {ttl_s} s"));
        }
        assert_eq!(state.keys.len() as i64, jobs + 100 * hundreds);
    }
    oracle.count("archive: two rollbacks are checked");
}
