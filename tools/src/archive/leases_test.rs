//! Appends scripted segments to an archive, and checks the TTL that a restore gives a key's lease.

use clap::Parser;
use member::restore::contents::Contents;
use member::restore::file::BackupFile;
use net::etcd::proto::mvccpb::KeyValue;
use tokio::runtime::{Builder, Runtime};

use super::group::Group;
use super::leases::Ttl;
use super::segment::{Base, Change, Lease, Mark, Record, Revision};
use super::series::{Series, stated_checksum};
use super::store::{Scratch, Store};
use super::survey::{Depth, survey};
use super::tests::copy_of_fixture;
use super::{BackupArguments, execute, report};

const LEASE: Lease = Lease { id: 777, ttl_s: 86_400 };

struct Archive {
    root: tempfile::TempDir,
    store: Store,
    runtime: Runtime,
    /// The revision of the key.
    revision: i64,
}

impl Archive {
    /// `|` separates the segments.
    fn of(script: &str) -> Archive {
        let (root, runtime) = (copy_of_fixture(), Builder::new_current_thread().build().unwrap());
        let store = Store::open(root.path().to_str().unwrap()).unwrap();
        let mut archive = Archive { root, store, runtime, revision: 0 };
        script.split('|').for_each(|words| archive.append(words));
        archive
    }

    fn append(&mut self, words: &str) {
        let group = Group::default_keyspace();
        let series = self.runtime.block_on(Series::open(&self.store, &group)).unwrap();
        let (mut header, mut body) = (series.tail.unwrap().next(), Vec::new());
        let mark = |has_all_leases, granted: &[Lease], ended: &[i64]| {
            let (granted, ended) = (granted.to_vec(), ended.to_vec());
            Record::Mark(Mark { has_all_leases, granted, ended, ..Mark::default() })
        };
        for word in words.split_whitespace() {
            match word {
                "key" => {
                    let number = header.last_revision + 1;
                    (header.last_revision, self.revision) = (number, number);
                    let kv = KeyValue {
                        key: "k".into(),
                        create_revision: number,
                        mod_revision: number,
                        version: 1,
                        lease: LEASE.id,
                        ..KeyValue::default()
                    };
                    let changes = vec![Change { kv, is_deletion: false }];
                    Record::Revision(Revision { number, changes, ..Revision::default() })
                        .append_to(&mut body);
                }
                "ttl" => Record::LeaseTtl(LEASE).append_to(&mut body),
                "granted" => mark(false, &[LEASE], &[]).append_to(&mut body),
                "short" => mark(false, &[Lease { ttl_s: 5, ..LEASE }], &[]).append_to(&mut body),
                "ended" => mark(false, &[], &[LEASE.id]).append_to(&mut body),
                "another" => mark(false, &[Lease { id: 8, ttl_s: 8 }], &[]).append_to(&mut body),
                "none" => mark(true, &[], &[]).append_to(&mut body),
                "empty" => mark(false, &[], &[]).append_to(&mut body),
                "restart" => header.writer ^= 1,
                "lost" => (header.sequence, header.previous_checksum) = (header.sequence + 1, 0),
                "timeline" => {
                    header.begin_chain(1);
                    header.timeline += 1;
                }
                "base" => header.base = Some(self.save_base(header.sequence)),
                _ => unreachable!("{word}"),
            }
        }
        let path = self.root.path().join(group.segment_path(header.sequence));
        std::fs::write(path, header.seal(&body)).unwrap();
    }

    /// Writes a base that has the lease.
    fn save_base(&self, sequence: u64) -> Base {
        let path = self.root.path().join(Group::default_keyspace().base_path(sequence, 0));
        self.restore(&format!("--unknown-ttl=24h --output={}", path.display())).unwrap();
        let (revision, size_bytes) = (self.revision, path.metadata().unwrap().len());
        let sha256 = stated_checksum(&std::fs::File::open(path).unwrap(), size_bytes).unwrap();
        Base {
            sequence,
            replay_from: sequence,
            revision,
            first_revision: revision,
            size_bytes,
            sha256,
            ..Base::default()
        }
    }

    fn restore(&self, flags: &str) -> Result<(), String> {
        let (from, revision) = (self.root.path().display(), self.revision);
        let line =
            format!("backup restore --from={from} --timeline=2 --to-revision={revision} {flags}");
        execute(BackupArguments::parse_from(line.split(' '))).map(drop).map_err(|it| it.to_string())
    }

    /// `None` if the restore needs `--unknown-ttl`.
    fn restored_ttl_s(&self) -> Option<i64> {
        let path = self.root.path().join("restored.db");
        let refusal = self.restore(&format!("--output={}", path.display())).err();
        if let Some(refusal) = &refusal {
            assert!(
                refusal.contains(r#"1 key ("k")"#) && refusal.contains("--unknown-ttl"),
                "{refusal}"
            );
            self.restore(&format!("--unknown-ttl=9 --output={}", path.display())).unwrap();
        }
        let contents = Contents::read(&BackupFile::open(&path, false).unwrap()).unwrap();
        assert!(contents.leases.iter().all(|(id, _)| *id != 8), "a later lease is restored");
        let ttl_s = contents.leases.iter().find(|(id, _)| *id == LEASE.id).unwrap().1;
        assert_eq!(ttl_s == 9, refusal.is_some());
        refusal.is_none().then_some(ttl_s)
    }

    fn warnings_of_verify(&self) -> String {
        let (scratch, mut text) = (Scratch::new(None), Vec::new());
        let survey = survey(&self.store, None, None, Depth::Contents(&scratch));
        report::warn(&self.runtime.block_on(survey).unwrap(), &mut text).unwrap();
        String::from_utf8(text).unwrap()
    }
}

#[track_caller]
fn check(expected: Ttl, scripts: &[&str]) {
    for script in scripts {
        let archive = Archive::of(script);
        let warnings = archive.warnings_of_verify();
        let is_named = warnings.contains(&format!("from revision {} on", archive.revision));
        let found = match (archive.restored_ttl_s(), is_named) {
            (None, true) => Ttl::Unknown,
            (None, false) => Ttl::Ended,
            (Some(ttl_s), false) => Ttl::Seconds(ttl_s),
            (Some(ttl_s), true) => panic!("{script}: {ttl_s} s is a guess"),
        };
        assert_eq!(found, expected, "{script}: {warnings}");
    }
}

#[test]
fn a_missing_ttl_comes_from_the_first_later_record() {
    let granted = Ttl::Seconds(LEASE.ttl_s);
    check(
        granted,
        &["key ttl", "key granted", "key | | ttl", "key | base", "short | restart key ttl"],
    );
    check(granted, &["key empty empty | granted ended short", "key none | granted"]);
    check(granted, &["key | lost another another | granted", "short ended | key | granted"]);
}

#[test]
fn a_lease_that_a_later_list_lacks_has_ended() {
    check(Ttl::Ended, &["key ended", "key empty | another | short", "key | restart none"]);
    // The earlier lease with this ID says nothing about it.
    check(Ttl::Ended, &["short ended key ended"]);
}

#[test]
fn any_other_lease_may_live() {
    check(Ttl::Unknown, &["key", "key empty empty", "key another", "key | none"]);
    check(Ttl::Unknown, &["key | timeline granted", "key | lost another another ended"]);
    check(Ttl::Unknown, &["key | lost empty none", "short ended key", "ttl | key"]);
}

#[test]
fn several_members_are_restored_only_once_all_ttls_are_settled() {
    let mut archive = Archive::of("key");
    let flags = format!(
        "--data-dir={}/data --unknown-ttl=9 --name=a \
         --initial-cluster=a=http://localhost:2380,b=http://localhost:2381",
        archive.root.path().display()
    );
    let refusal = archive.restore(&flags).unwrap_err();
    assert!(refusal.contains(r#"1 key ("k")"#) && refusal.contains("--output"), "{refusal}");
    archive.append("granted");
    archive.restore(&flags).unwrap();
}
