//! Tests restores of backup files that are built record by record, including unusual, invalid and
//! mutated ones.

use std::collections::BTreeMap;

use api::{
    Access, Caller, ClusterVersion, Command, Event, EventType, KeyValue, Reject, Response,
    VersionLayout,
};
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::SinkState;
use engine::mvcc::version::Position;
use engine::page::limits::VALUE_SIZE_BYTES_MAX;
use member::base::checksum::Checksum;
use member::restore::build::{Restored, fill};
use member::restore::contents::Contents;
use member::restore::file::BackupFile;
use member::restore::new_store::NewStore;
use net::etcd::backup::record::{self, RevisionKey};
use net::etcd::backup::{Writer, users};

use crate::common::batches::KeyspaceBackup;

const GENESIS: Command<'static> = Command::Genesis {
    page_size_bytes: 4096,
    value_inline_bytes_max: 1_024,
    interval_pages_max: 10_000,
    interval_bytes_max: 1 << 30,
    range_tombstone_keys_min: 0,
    version_layout: VersionLayout::NEWEST,
};

/// The records of a backup, by bucket.
#[derive(Clone, Debug, Default)]
struct Backup(BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>);

impl Backup {
    fn new() -> Backup {
        let backup = Backup(BTreeMap::from([(record::KEYS, BTreeMap::new())]));
        backup.with(record::META, record::KEEPS_DELETIONS, &[1])
    }

    fn with(mut self, bucket: &'static str, key: &[u8], value: &[u8]) -> Backup {
        self.0.entry(bucket).or_default().insert(key.to_vec(), value.to_vec());
        self
    }

    fn version(self, place: &[u8], kv: KeyValue<'_>) -> Backup {
        let mut value = Vec::new();
        record::encode_key_value(&mut value, &kv);
        self.with(record::KEYS, place, &value)
    }

    fn put(self, main: i64, sub: i64, key: &[u8], value: &[u8]) -> Backup {
        self.version(&RevisionKey { main, sub }.encode(), KeyValue { value, ..created(key, main) })
    }

    fn delete(self, main: i64, sub: i64, key: &[u8]) -> Backup {
        let place = RevisionKey { main, sub }.encode_deletion();
        self.version(&place, KeyValue { key, ..KeyValue::default() })
    }

    fn compacted(self, main: i64) -> Backup {
        self.with(record::META, record::COMPACTED, &RevisionKey { main, sub: 0 }.encode())
    }

    fn lease(self, id: i64, ttl_s: i64) -> Backup {
        let (key, value) = record::encode_lease(id, ttl_s);
        self.with(record::LEASES, &key, &value)
    }

    fn role(self, name: &[u8], permissions: &[(u8, &[u8], &[u8])]) -> Backup {
        let mut value = field(1, name);
        for (kind, key, range_end) in permissions {
            let permission = [vec![1 << 3, *kind], field(2, key), field(3, range_end)];
            value.extend(field(2, &permission.concat()));
        }
        self.with(users::ROLES, name, &value)
    }

    fn user(self, name: &[u8], hash: &[u8], roles: &[&str]) -> Backup {
        let mut value = [field(1, name), field(2, hash)].concat();
        roles.iter().for_each(|role| value.extend(field(3, role.as_bytes())));
        self.with(users::USERS, name, &value)
    }

    fn enabled(self, revision: u64) -> Backup {
        let backup = self.with(record::AUTH, users::ENABLED, &[1]);
        backup.with(record::AUTH, users::REVISION, &revision.to_be_bytes())
    }

    fn bytes(&self) -> Vec<u8> {
        let (mut plan, mut out) = (None, Vec::new());
        for _ in 0..2 {
            out.clear();
            let mut writer = Writer::new(plan, &mut out);
            for (name, records) in &self.0 {
                records.iter().for_each(|(key, value)| writer.put(key, value, &mut out));
                writer.end_bucket(name, &mut out);
            }
            plan = Some(writer.finish(&mut out));
        }
        out
    }

    fn restore(&self) -> Result<(NewStore, Restored), String> {
        restore(&self.bytes())
    }
}

fn created(key: &[u8], main: i64) -> KeyValue<'_> {
    KeyValue { key, create_revision: main, mod_revision: main, version: 1, ..KeyValue::default() }
}

/// Encodes a length-delimited protobuf field.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let (mut out, mut size) = (vec![number << 3 | 2], bytes.len());
    while 0x80 <= size {
        out.push(size as u8 | 0x80);
        size >>= 7;
    }
    [&out[..], &[size as u8], bytes].concat()
}

/// Restores a file and verifies the invariants of the resulting store.
fn restore(bytes: &[u8]) -> Result<(NewStore, Restored), String> {
    // Use a RAM disk if there is one, because creating a page file syncs it.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let path = folder.path().join("backup.db");
    std::fs::write(&path, bytes).unwrap();
    let filled = BackupFile::open(&path, true).and_then(|backup| {
        let contents = Contents::read(&backup)?;
        let mut store = NewStore::create(&folder.path().join("pages"))?;
        store.apply(&GENESIS)?;
        let restored = fill(&mut store, &backup, &contents, None)?;
        Ok((store, restored))
    });
    let (store, restored) = filled.map_err(|error| error.to_string())?;
    store.engine.verify().unwrap();
    Ok((store, restored))
}

/// Returns the events that a watch from `revision` receives.
fn events_from(store: &NewStore, revision: i64) -> Result<Vec<String>, Reject> {
    let mut events = Vec::new();
    let mut sink = |event: Event<'_>| {
        let kind = if event.event_type == EventType::Put { "put" } else { "delete" };
        events.push(format!("{} {kind} {}", event.kv.mod_revision, event.kv.key.escape_ascii()));
        SinkState::Ready
    };
    let (from, mut budget) = (Position::first_of(revision), WorkBudget::unlimited());
    store.engine.history(from, i64::MAX, &mut budget, &mut sink).unwrap()?;
    Ok(events)
}

#[test]
fn a_large_restore_writes_pages_early_and_always_gives_the_same_ones() {
    const VERSIONS: i64 = 9_000;
    // In the second case, pages change again after they were written, which ends the early writes.
    for (keys, stride) in [(VERSIONS, 1), (VERSIONS / 3, 1_231)] {
        let version = |number: i64| ((number * stride % keys).to_be_bytes(), [number as u8; 1_000]);
        let versions = (0..VERSIONS).map(|number| (number + 2, version(number)));
        let backup =
            versions.fold(Backup::new(), |it, (main, (key, value))| it.put(main, 0, &key, &value));
        let bytes = backup.compacted(100).bytes();
        let [mut first, mut second] = [(); 2].map(|()| restore(&bytes).unwrap().0);
        let pages = first.engine.store();
        assert_eq!(pages.dirty_pages() / 4 < pages.written_pages(), keys == VERSIONS);
        for number in (100..VERSIONS).step_by(7) {
            let ((key, value), buffer) = (version(number), &mut Vec::new());
            let kv = first.engine.get(&key, number + 2, buffer).unwrap().unwrap().unwrap();
            assert_eq!(kv.value, value);
        }
        assert_eq!(first.engine.end_interval().meta, second.engine.end_interval().meta);
    }
}

#[test]
fn a_bump_marker_is_reported_and_an_unnamed_deletion_is_not() {
    let marked = |backup: Backup, main| {
        backup.with(record::KEYS, &RevisionKey { main, sub: 0 }.encode(), b"").compacted(main)
    };
    let (_, bumped) =
        marked(marked(Backup::new(), 50), 90).put(91, 0, b"a", b"").restore().unwrap();
    assert!(bumped.warnings[0].contains("--bump-revision left at revision 90"), "{bumped:?}");
    let (_, plain) = Backup::new().delete(5, 0, b"").compacted(5).restore().unwrap();
    assert!(plain.warnings.is_empty(), "{plain:?}");
}

#[test]
fn deletions_at_the_compact_revision_are_events_until_the_next_compaction() {
    let long = [b'l'; 600];
    let backup = Backup::new().put(2, 0, b"old", b"").delete(3, 0, b"older").compacted(9);
    let backup = backup.delete(9, 0, b"a").put(9, 1, b"b", b"").delete(9, 2, &long);
    let (mut store, restored) = backup.put(10, 0, b"a", b"").restore().unwrap();
    let last = format!("9 delete {}", long.escape_ascii());
    assert_eq!(events_from(&store, 9).unwrap(), ["9 delete a", "9 put b", &last, "10 put a"]);
    assert_eq!((restored.revision, restored.warnings.len()), (10, 0));
    store.compact(10).unwrap();
    store.engine.verify().unwrap();
    assert_eq!(store.engine.keys_count(), 3);
}

#[test]
fn no_watch_starts_at_the_revision_of_a_backup_from_an_earlier_release() {
    let only_deleted = Backup::default().put(2, 0, b"a", b"").delete(5, 0, b"");
    // A transaction may have deleted keys after this put; the file cannot show it.
    let ends_with_put = Backup::default().put(5, 0, b"a", b"");
    for backup in [only_deleted, ends_with_put] {
        let (store, restored) = backup.compacted(5).restore().unwrap();
        assert_eq!(events_from(&store, 5), Err(Reject::Compacted));
        assert_eq!(events_from(&store, 6), Ok(Vec::new()));
        assert_eq!((restored.revision, store.engine.keys_count()), (6, 1));
        assert!(restored.warnings[0].contains("without the deletions of revision 5"));
    }
    let (_, empty) = Backup::default().delete(1, 0, b"").compacted(1).restore().unwrap();
    assert_eq!((empty.revision, empty.warnings.len()), (1, 0));
}

#[test]
fn import_batches_give_the_same_store_as_a_restore() {
    let mut backup = Backup::new().lease(7, 60).compacted(3).enabled(40);
    backup = backup.role(b"reader", &[(0, b"k", b"l"), (7, b"x", b"")]);
    backup = backup.user(b"root", b"hash", &["root"]).user(b"ann", b"", &["reader", "gone"]);
    // One revision fills several batches, and one value is larger than a batch.
    backup = (0..1_200).fold(backup, |it, sub| it.put(4, sub, &sub.to_be_bytes(), b"v"));
    backup = backup.put(2, 0, b"old", &[7; 200_000]).delete(3, 0, b"old").put(5, 0, b"new", b"");
    let (expected, Restored { warnings, .. }) = backup.restore().unwrap();

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("backup.db");
    let save = |backup: Backup| {
        let (bytes, mut checksum) = (backup.bytes(), Checksum::default());
        checksum.update(&bytes);
        std::fs::write(&path, [&bytes[..], &checksum.finish()].concat()).unwrap();
    };
    save(backup);
    let opened = KeyspaceBackup::open(&path, (None, None), None).unwrap();
    assert_eq!((opened.warnings(), warnings.len()), (&warnings[..], 2));
    let mut store = NewStore::create(&folder.path().join("pages")).unwrap();
    for command in [GENESIS, Command::ClusterUpgrade(ClusterVersion::V3), Command::ImportBegin] {
        store.apply(&command).unwrap();
    }
    let mut apply = |batch: crate::common::batches::ShardBatch| {
        let response = store.apply(&Command::Import { batch: &batch.bytes }).unwrap();
        assert_eq!(batch.is_last, !store.engine.is_importing());
        matches!(response, Response::Done { .. })
    };
    opened.for_each_batch(1, &mut apply).unwrap();
    store.engine.verify().unwrap();
    assert_eq!(events_from(&store, 2), Err(Reject::Compacted));
    assert_eq!(events_from(&store, 3).unwrap(), events_from(&expected, 3).unwrap());
    assert_eq!(store.engine.auth(), expected.engine.auth());
    assert_eq!(store.engine.leases().unwrap(), expected.engine.leases().unwrap());

    save(Backup::new().enabled(2));
    let refusal = KeyspaceBackup::open(&path, (None, None), None).unwrap_err();
    assert!(refusal.contains("root user does not exist"), "{refusal}");
}

#[test]
fn tokens_from_before_the_auth_revision_are_invalid() {
    let backup = Backup::new().user(b"root", b"hash", &["root"]).enabled(40);
    let (store, _) = backup.restore().unwrap();
    let auth = store.engine.auth();
    let check = |revision| auth.check_root(Some(&Caller { name: "root", revision }));
    assert_eq!((auth.revision(), check(39), check(40)), (40, Err(Reject::AuthOldRevision), Ok(())));

    let unused = Backup::new().with(record::AUTH, users::REVISION, &7_u64.to_be_bytes());
    assert_eq!(unused.restore().unwrap().0.engine.auth().revision(), 7);
}

#[test]
fn odd_users_and_roles_are_restored_without_gaining_access() {
    let permissions: [(u8, &[u8], &[u8]); 6] = [
        (0, b"k", b"l"),
        (0, b"k", b"m"),
        (1, b"k", b"m"),
        (2, b"", b"\0"),
        (2, b"z", b"a"),
        (7, b"x", b""),
    ];
    let without_password = [field(1, b"cert"), field(2, b"hash"), field(4, &[1 << 3, 1])].concat();
    let backup = Backup::new().role(b"r", &permissions).user(b"ann", b"hash", &["gone", "r", "r"]);
    let (store, restored) =
        backup.with(users::USERS, b"cert", &without_password).restore().unwrap();
    let auth = store.engine.auth();
    let granted: Vec<_> = auth.roles()["r"].iter().map(|((_, end), to)| (&end[..], *to)).collect();
    assert_eq!(granted, [(&b"l"[..], Access::Read), (b"m", Access::ReadWrite)]);
    assert_eq!(Vec::from_iter(&auth.users()["ann"].roles), ["r"]);
    assert_eq!(auth.users()["cert"].password_hash, "");
    let expected = [
        r#"role "r": the permission from "" to "\x00" is left out"#,
        r#"role "r": the permission from "z" to "a" is left out"#,
        r#"role "r": the permission from "x" to "" is left out"#,
        r#"user "ann": role "gone" is left out"#,
    ];
    assert_eq!(restored.warnings.len(), expected.len());
    for (warning, expected) in restored.warnings.iter().zip(expected) {
        assert!(warning.starts_with(expected), "{warning}");
    }
}

#[test]
fn the_largest_key_and_value_and_odd_leases_are_restored() {
    let (key, value) = (vec![b'k'; PUT_KEY_SIZE_BYTES_MAX], vec![7; VALUE_SIZE_BYTES_MAX]);
    let at = |main| RevisionKey { main, sub: 0 }.encode();
    let backup = Backup::new().lease(-5, 0).lease(6, -1);
    let backup = backup.version(&at(2), KeyValue { value: &value, lease: -5, ..created(&key, 2) });
    let backup = backup.version(&at(3), KeyValue { lease: 99, ..created(b"no such lease", 3) });
    let (store, _) = backup.restore().unwrap();
    assert!(store.engine.get(&key, 0, &mut Vec::new()).unwrap().unwrap().unwrap().value == value);
    assert_eq!(
        store.engine.get(b"no such lease", 0, &mut Vec::new()).unwrap().unwrap().unwrap().lease,
        99
    );
    let leases = store.engine.leases().unwrap();
    assert_eq!(Vec::from_iter(leases.iter().map(|it| (it.id, it.ttl_s))), [(6, 1), (-5, 1)]);
}

#[test]
fn a_refusal_names_the_offending_record() {
    let new = Backup::new;
    let at = RevisionKey { main: 4, sub: 0 }.encode();
    let (key, long) = (created(b"k\n", 4), vec![b'x'; VALUE_SIZE_BYTES_MAX + 1]);
    let named = r#"key "k\n" at revision"#;
    let cases = [
        (new().put(4, 0, b"k\n", &long), named, "the value has 16777217 bytes"),
        (new().put(4, 0, &long[..2 << 20], b""), r#"xx"... (2097152 bytes)"#, "the key has"),
        (new().delete(4, 0, &long[..3 << 20]), r#"xx"... (3145728 bytes)"#, "the key has"),
        (new().put(4, 0, b"", b"v"), r#"key "" at revision 4"#, "empty"),
        (new().put(0, 0, b"k\n", b""), named, "out of range"),
        (new().put(i64::MAX, 0, b"k\n", b""), named, "out of range"),
        (new().put(4, u32::MAX.into(), b"k\n", b""), named, "out of range"),
        (new().put(-4, 0, b"k\n", b""), r#"key "k\n""#, "corrupt revision"),
        (new().put(4, 0, b"a", b"").delete(4, 0, b"k\n"), named, "same revision"),
        (new().version(&at, KeyValue { version: 0, ..key }), named, "version 0"),
        (new().version(&at, KeyValue { version: i64::MAX, ..key }), named, "inconsistent"),
        (new().version(&at, KeyValue { create_revision: 5, ..key }), named, "create revision 5"),
        (new().version(&at, KeyValue { mod_revision: 3, ..key }), named, "mod revision 3"),
        (new().with(record::KEYS, &at, b"\xff"), r#"record "\x00"#, "corrupt"),
        (new().compacted(i64::MAX), "finishedCompactRev", "not a valid revision"),
        (new().with(record::META, record::COMPACTING, b"x"), "scheduledCompactRev", "not a valid"),
        (new().lease(0, 5), "lease 0000000000000000", "wrong ID"),
        (new().lease(26, i64::MAX), "lease 000000000000001a", "TTL"),
        (new().with(record::LEASES, &[1; 8], b"\xff"), "lease 0101010101010101", "corrupt"),
        (new().role(b"r\xff", &[]), r#"role "r\xff""#, "not UTF-8"),
        (new().role(b"r", &[(0, &long[..1 << 20], b"")]), r#"role "r""#, "too long"),
        (new().with(users::ROLES, b"r", &field(1, b"other")), r#"role "r""#, "corrupt"),
        (new().user(b"u\xff", b"", &[]), r#"user "u\xff""#, "not UTF-8"),
        (new().user(b"u", b"SECRET\xff", &[]), r#"user "u""#, "password hash"),
        (new().user(b"u", &b"SECRET".repeat(50), &[]), r#"user "u""#, "too long"),
        (new().enabled(3), r#"user "root""#, "root user does not exist"),
        (new().enabled(u64::MAX), "authRevision", "corrupt"),
        (Backup::default().lease(1, 1), r#"no bucket "key""#, "not an etcd backup"),
    ];
    for (backup, subject, reason) in cases {
        let error = backup.restore().err().unwrap_or_else(|| panic!("{subject}: {reason}"));
        assert!(error.contains(subject) && error.contains(reason), "{reason}: {error}");
        assert!(!error.contains("SECRET"), "{error}");
    }
}

#[test]
fn files_of_other_kinds_are_named_as_such() {
    let backup = Backup::new().put(2, 0, b"a", b"").bytes();
    let cases = [
        (&b"\x1f\x8b\x08\x00"[..], "compressed with gzip"),
        (&[b'x'; 9_000], "not an etcd backup"),
        (b"", "truncated"),
        (&backup[..backup.len() - 1], "truncated"),
    ];
    for (bytes, reason) in cases {
        let error = restore(bytes).err().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}

/// Changes each used byte in two ways. The file must be refused or give a consistent store.
#[test]
fn no_mutated_file_panics() {
    let leased = KeyValue { value: b"v", lease: 7, ..created(b"b", 3) };
    let backup = Backup::new().lease(7, 60).put(2, 0, b"a", b"1").compacted(4);
    let backup =
        backup.version(&RevisionKey { main: 3, sub: 0 }.encode(), leased).delete(4, 0, b"a");
    // A value that fills a leaf page makes the bucket use a branch page.
    let backup = backup.put(4, 1, b"c", &[0; 4_000]).delete(5, 0, b"b");
    let backup = backup.role(b"r", &[(2, b"a", b"b")]).user(b"root", b"h", &["r", "root"]);
    let mut file = backup.enabled(9).bytes();
    let is_used = |at: &usize| file[at.saturating_sub(8)..].iter().take(17).any(|byte| *byte != 0);
    let used: Vec<usize> = (2 * 4096..file.len()).filter(is_used).collect();
    let (mut restored, mut refused) = (0, 0);
    for at in used {
        for mask in [0x01, 0xff] {
            file[at] ^= mask;
            match restore(&file) {
                Ok(_) => restored += 1,
                Err(_) => refused += 1,
            }
            file[at] ^= mask;
        }
    }
    assert!(100 < restored && 100 < refused, "{restored} restored, {refused} refused");
}
