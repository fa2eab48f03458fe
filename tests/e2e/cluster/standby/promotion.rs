//! Tests `corestone ctl follow promote` with and without a fence and by force, and the way back to
//! etcd.

use std::process::Command;

use api::revision::Raise;
use kit::archive::now_us;
use kit::fields::{id, list};
use kit::process::{Member, etcd, etcdutl_binary};
use kit::random::for_this_run;

use super::writes::Writes;
use super::{
    READ_ONLY, assert_refused, compact, contents, crash, ctl, ctl_json, for_each_source, get,
    grant, head, leases, put, put_hundreds, start_source, start_standby, urls,
};
use crate::query::{RETRY, metric_or_zero, retry_rpc, rpc};
use crate::{run_exclusively, run_in_pairs};

const PUT: &str = r#"key: "probe""#;

#[test]
fn a_source_that_takes_writes_must_be_fenced() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        let source_url = source.client_url(0);
        let writes = Writes::start(urls(&source), for_this_run("standby"));
        writes.advance(20);
        let mut standby = start_standby(&source, 1, &[]);
        let url = standby.client_url(0);
        head(&url);
        assert_refused(
            ctl(&standby.members()[0], "follow promote --fence=false --wait=500ms"),
            "kept changing",
        );
        assert_refused(rpc(&url, "KV.Put", PUT), READ_ONLY);

        let promoted = ctl_json(&standby.members()[0], "follow promote --fence");
        let revision = promoted["revision"].as_i64().unwrap();
        assert_eq!(promoted["comparison"]["is_equal"], true);
        assert!(writes.stop() <= revision);
        assert!(contents(&url) == contents(&source_url), "the keys differ");
        assert_eq!(leases(&url), leases(&source_url));
        assert_eq!(put(&url, "k", "promoted"), revision + 1);
        crash(&mut source, &[0]);
        assert_eq!(head(&source_url), revision);
        assert_refused(rpc(&source_url, "KV.Put", PUT), "corrupt");

        for alarm in list(&retry_rpc(&source_url, "Maintenance.Alarm", "action: GET"), "alarms") {
            let request =
                format!("action: DEACTIVATE alarm: CORRUPT memberID: {}", id(&alarm, "memberID"));
            retry_rpc(&source_url, "Maintenance.Alarm", &request);
        }
        assert_eq!(put(&source_url, "k", "not copied"), revision + 1);
        // The flag and a repeated command have no effect any more.
        crash(&mut standby, &[0]);
        assert_eq!(
            ctl_json(&standby.members()[0], "follow promote --fence")["revision"],
            revision + 1
        );
        assert_eq!(ctl_json(&standby.members()[0], "follow status")["state"], "promoted");
        rpc(&source_url, "KV.Put", PUT).unwrap();
        assert_eq!((get(&url, "k").unwrap(), head(&url)), ("promoted".to_owned(), revision + 1));
        assert_eq!(metric_or_zero(&url, "corestone_is_standby"), 0);
    });
}

#[test]
fn a_promotion_ends_with_its_client() {
    let _guard = run_exclusively();
    let source = start_source(&crate::corestone(), 1);
    let writes = Writes::start(urls(&source), for_this_run("standby"));
    let directory = tempfile::tempdir().unwrap();
    let audit_log = directory.path().join("audit.log");
    let standby = start_standby(&source, 1, &[&format!("--audit-log={}", audit_log.display())]);
    head(&standby.client_url(0));
    let member = &standby.members()[0];
    assert_refused(
        ctl(member, "follow promote --fence=false --wait=1h --command-timeout=900ms"),
        "deadline",
    );
    RETRY.until("the audit line", || match std::fs::read_to_string(&audit_log).unwrap() {
        lines if lines.contains("the client canceled the request") => Ok(()),
        lines => Err(lines),
    });
    writes.stop();
    let status = ctl_json(member, "follow status");
    assert!(status["state"] == "following" && status["is_source_fenced"] == false, "{status}");
}

#[test]
fn a_lease_that_runs_out_behind_the_fence_is_handed_over() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let source = start_source(program, 1);
        let (standby, source_url) = (start_standby(&source, 1, &[]), source.client_url(0));
        let clock = start_source(&crate::corestone(), 1);
        grant(&source_url, 7, 2);
        let revision =
            super::revision_of(&retry_rpc(&source_url, "KV.Put", r#"key: "k" lease: 7"#));
        retry_rpc(&source_url, "Maintenance.Alarm", "action: ACTIVATE alarm: CORRUPT");
        grant(&clock.client_url(0), 1, 3);
        RETRY.until("a lease expires", || leases(&clock.client_url(0)).is_empty());
        assert_eq!(leases(&standby.client_url(0)), [(7, 2, 1)]);
        assert_eq!(ctl_json(&standby.members()[0], "follow status")["is_source_fenced"], true);
        assert_eq!(ctl_json(&standby.members()[0], "follow promote --fence")["revision"], revision);
    });
}

#[test]
fn a_forced_promotion_makes_clients_list_again() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        let standby = start_standby(&source, 1, &[]);
        let (url, member) = (standby.client_url(0), &standby.members()[0]);
        put_hundreds(&source.client_url(0), "k", 1, "");
        let (revision, keys) = contents(&url);
        source.member(0).kill();
        assert_refused(ctl(member, "follow promote --fence"), "use --force");
        assert_refused(ctl(member, "follow promote --force --fence"), "cannot --fence");
        let too_much = format!("follow promote --force --bump-revision={}", i64::MAX);
        assert_refused(ctl(member, &too_much), "too large");
        let by_clock = || Raise::USUAL.choose(revision, now_us().cast_unsigned()).revision;
        let earliest = by_clock();
        let bumped = ctl_json(member, "follow promote --force")["revision"].as_i64().unwrap();
        assert!((earliest..=by_clock()).contains(&bumped), "{bumped}");
        assert!(contents(&url) == (bumped, keys), "the keys differ");
        // The source may have shown this revision to its clients.
        let stale = format!(r#"key: "k" revision: {}"#, revision + 1);
        assert_refused(rpc(&url, "KV.Range", &stale), "compacted");
        assert_eq!(put(&url, "k", ""), bumped + 1);
    });
}

#[test]
fn a_forced_promotion_can_keep_the_revision_or_raise_it_further() {
    let _guard = run_in_pairs();
    for amount in [0, 1 << 60] {
        let mut source = start_source(&crate::corestone(), 1);
        let standby = start_standby(&source, 1, &[]);
        let (url, revision) = (standby.client_url(0), put(&source.client_url(0), "k", ""));
        assert_eq!(head(&url), revision);
        source.member(0).kill();
        let words = format!("follow promote --force --bump-revision={amount}");
        assert_eq!(ctl_json(&standby.members()[0], &words)["revision"], revision + amount);
        assert_eq!(put(&url, "k", ""), revision + amount + 1);
        let earlier = rpc(&url, "KV.Range", &format!(r#"key: "k" revision: {revision}"#));
        assert_eq!(earlier.is_ok(), amount == 0, "{earlier:?}");
    }
}

#[test]
fn the_operator_decides_about_the_fence_and_the_other_keyspaces() {
    let _guard = run_in_pairs();
    let source = start_source(&crate::corestone(), 1);
    let standby = start_standby(&source, 1, &[]);
    let (url, member) = (standby.client_url(0), &standby.members()[0]);
    let refuses = |flags: &str, reason: &str| {
        assert_refused(ctl(member, format!("follow promote {flags}").trim_end()), reason);
        assert_refused(rpc(&url, "KV.Put", PUT), READ_ONLY);
        rpc(&source.client_url(0), "KV.Put", PUT).unwrap();
    };
    head(&url);
    refuses("", "add --fence");
    ctl(&source.members()[0], "keyspace create orders").unwrap();
    refuses("--leave-keyspaces", "add --fence");
    refuses("--fence", "neither copied nor fenced: orders");
    refuses("--fence=false", "add --leave-keyspaces");

    ctl(member, "follow promote --fence=false --leave-keyspaces").unwrap();
    assert_eq!(put(&url, "k", "rehearsal"), put(&source.client_url(0), "k", "production"));
}

#[test]
fn a_promoted_standby_can_return_to_etcd() {
    let _guard = run_exclusively();
    let (Some(program), Some(etcdutl)) = (etcd(), etcdutl_binary()) else { return };
    let mut restore = Command::new(etcdutl);
    let source = start_source(&program, 1);
    grant(&source.client_url(0), 7, 900);
    put_hundreds(&source.client_url(0), "k", 2, "lease: 7");
    let standby = start_standby(&source, 1, &[]);
    let (url, member) = (standby.client_url(0), &standby.members()[0]);
    // HashKV is compared at the compact revision too.
    compact(&source.client_url(0), head(&url));
    assert_eq!(ctl_json(member, "follow promote --fence")["comparison"]["method"], "hashkv");
    let revision = put(&url, "k0/0", "written to corestone");

    let (mut back, directory) = (Member::unstarted(&program, &[]), tempfile::tempdir().unwrap());
    let file = directory.path().join("back.db");
    ctl(member, &format!("snapshot save {}", file.display())).unwrap();
    restore.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(back.data_directory());
    restore.args(["--initial-cluster", &back.initial_cluster_entry()]);
    let output =
        restore.args(["--initial-advertise-peer-urls", &back.peer_url()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    back.restart();
    assert!(contents(&back.client_url()) == contents(&url), "the keys differ");
    assert_eq!(leases(&back.client_url()), [(7, 900, 199)]);
    assert_eq!(put(&back.client_url(), "k", ""), revision + 1);
}
