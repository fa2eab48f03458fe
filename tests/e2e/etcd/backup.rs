//! Tests backup and restore. A backup is saved from corestone or etcd with `Maintenance.Snapshot`,
//! then restored with `corestone snapshot restore`, and with `etcdutl` if it is installed.

use std::path::Path;
use std::process::Command;

use api::revision::Raise;
use kit::archive::now_us;
use kit::fields::{list, number, text, value};
use kit::grpc::{Client, Metadata, Method, Stream};
use kit::process::{
    Cluster, IoDriver, Member, Mount, Program, corestone_binary, etcd_binary, etcdutl_binary,
};
use kit::runtime::{block_on, with_timeout};
use prost_reflect::DynamicMessage;

const EVERYTHING: &str = r#"key: "\000" range_end: "\000""#;
const KEYS: usize = 300;
/// Restores the revision and the history too, as etcdutl does.
pub const RESTORE_EXACTLY: &[&str] = &["restore", "--bump-revision=0"];

/// A restored member holds the same keys, revision and lease as the source.
pub fn check(program: &Program) {
    let member = Member::start(program, &[]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.db");
    let before = block_on(async {
        let client = Client::connect(&member.client_url()).await;
        fill(&client).await;
        std::fs::write(&file, save(&client, &Metadata::new()).await).unwrap();
        State::of(&client).await
    });
    let corestone = match program {
        Program::Corestone(_) => program.clone(),
        Program::Etcd(_) => Program::Corestone(IoDriver::Auto),
    };
    let mut restored = Member::unstarted(&corestone, &[]);
    corestone_snapshot(RESTORE_EXACTLY, &file, &restore_flags(&restored));
    // The second start recovers from the restored member's own WAL.
    for _ in 0..2 {
        restored.restart();
        block_on(async {
            let client = Client::connect(&restored.client_url()).await;
            let after = State::of(&client).await;
            assert_eq!(after.kvs, before.kvs);
            assert_eq!((after.revision, after.lease_keys), (before.revision, before.lease_keys));
            if let Program::Etcd(_) = program {
                // etcd's backups include history, so the hashes must match too.
                assert_eq!(after.hash, before.hash);
            }
        });
        restored.terminate();
    }
    let Some(tool) = etcdutl_binary() else { return };
    let status = |command: &mut Command| stdout_of(command.args(["snapshot", "status"]).arg(&file));
    assert_eq!(status(&mut Command::new(corestone_binary())), status(&mut Command::new(&tool)));
    let etcd = Program::Etcd(etcd_binary().unwrap());
    let mut restored = Member::unstarted(&etcd, &[]);
    let flags = restore_flags(&restored);
    stdout_of(Command::new(&tool).args(["snapshot", "restore"]).args(flags).arg(&file));
    restored.restart();
    let after = block_on(async { State::of(&Client::connect(&restored.client_url()).await).await });
    assert_eq!((after.kvs, after.revision), (before.kvs, before.revision));
    check_bumped_revision(&tool, &file, &corestone, before.revision);
}

/// After `--bump-revision`, etcd permanently stores a revision record without a key. corestone must
/// be able to restore a backup that contains it.
fn check_bumped_revision(etcdutl: &Path, file: &Path, corestone: &Program, revision: i64) {
    let mut bumped = Member::unstarted(&Program::Etcd(etcd_binary().unwrap()), &[]);
    let flags = ["--bump-revision=1000", "--mark-compacted"];
    let mut restore = Command::new(etcdutl);
    stdout_of(
        restore.args(["snapshot", "restore"]).args(restore_flags(&bumped)).args(flags).arg(file),
    );
    bumped.restart();
    let before = block_on(async {
        let client = Client::connect(&bumped.client_url()).await;
        std::fs::write(file, save(&client, &Metadata::new()).await).unwrap();
        State::of(&client).await
    });
    assert_eq!(before.revision, revision + 1_000, "the bump counts from the final deletion");
    let mut restored = Member::unstarted(corestone, &[]);
    corestone_snapshot(RESTORE_EXACTLY, file, &restore_flags(&restored));
    restored.restart();
    let after = block_on(async { State::of(&Client::connect(&restored.client_url()).await).await });
    assert_eq!((after.kvs, after.revision), (before.kvs, before.revision));
}

/// Three members that are restored from the same file form a cluster, and agree on the revision that the
/// clock gives at its start. A small amount, as in a script for etcdutl, changes nothing.
pub fn check_cluster() {
    let program = Program::Corestone(IoDriver::Auto);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.db");
    let before = {
        let member = Member::start(&program, &[]);
        block_on(async {
            let client = Client::connect(&member.client_url()).await;
            fill(&client).await;
            std::fs::write(&file, save(&client, &Metadata::new()).await).unwrap();
            State::of(&client).await
        })
    };
    let mut cluster = Cluster::unstarted(&program, 3, &[]);
    let names: Vec<_> = cluster.members().iter().map(Member::initial_cluster_entry).collect();
    let all = format!("--initial-cluster={}", names.join(","));
    let amounts: [&[&str]; 3] =
        [&[], &["--bump-revision=1000", "--mark-compacted"], &["--bump-revision=1000000000"]];
    for (member, amount) in cluster.members().iter().zip(amounts) {
        let flags = [&restore_flags(member)[..3], std::slice::from_ref(&all)].concat();
        corestone_snapshot(&[&["restore"], amount].concat(), &file, &flags);
    }
    let by_clock = || Raise::USUAL.choose(before.revision, now_us().cast_unsigned()).revision;
    let earliest = by_clock();
    cluster.bootstrap().unwrap();
    let raised = kit::blocking::Client::of(&cluster.members()[0]).state().revision;
    assert!((earliest..=by_clock()).contains(&raised), "{raised}");
    let mut hashes = Vec::new();
    for number in 0..3 {
        block_on(async {
            let client = Client::connect(&cluster.client_url(number)).await;
            let after = State::of(&client).await;
            assert_eq!(after.kvs, before.kvs);
            assert_eq!(after.revision, raised);
            hashes.push(after.hash);
            let old = format!("key: \"a\" revision: {}", before.revision);
            let old = client.rpc("KV.Range", &old).await.unwrap_err();
            assert_eq!(old.message(), "etcdserver: mvcc: required revision has been compacted");
        });
    }
    assert!(hashes[0] == hashes[1] && hashes[1] == hashes[2]);
    block_on(async {
        let client = Client::connect(&cluster.client_url(0)).await;
        let put = client.rpc("KV.Put", r#"key: "a""#).await.unwrap();
        assert_eq!(number(&put, "header.revision"), raised + 1);
    });
}

/// Restores into a data directory that is a mount point, and so cannot be renamed, with the WAL on
/// another file system.
pub fn check_mounted() {
    let program = Program::Corestone(IoDriver::Auto);
    let folder = tempfile::tempdir().unwrap();
    let (file, wal) = (folder.path().join("backup.db"), folder.path().join("wal"));
    let member = Member::start(&program, &[]);
    let before = block_on(async {
        let client = Client::connect(&member.client_url()).await;
        fill(&client).await;
        std::fs::write(&file, save(&client, &Metadata::new()).await).unwrap();
        State::of(&client).await
    });
    let wal_flag = format!("--wal-dir={}", wal.display());
    let mut restored = Member::unstarted(&program, &[&wal_flag]);
    let data = restored.data_directory();
    std::fs::create_dir(&data).unwrap();
    let Some(_mount) = Mount::tmpfs("400m", &data) else { return };
    std::fs::create_dir(data.join("lost+found")).unwrap();
    let flags = [restore_flags(&restored), vec![wal_flag]].concat();
    // A restore that fails halfway must leave nothing that blocks the next one.
    let truncated = folder.path().join("truncated.db");
    let text = std::fs::read(&file).unwrap();
    std::fs::write(&truncated, &text[..text.len() / 2]).unwrap();
    let mut command = Command::new(corestone_binary());
    let command = command.args(["snapshot", "restore", "--skip-hash-check"]).arg(&truncated);
    assert!(!command.args(&flags).output().unwrap().status.success());
    corestone_snapshot(RESTORE_EXACTLY, &file, &flags);
    restored.restart();
    let after = block_on(async { State::of(&Client::connect(&restored.client_url()).await).await });
    assert_eq!((after.kvs, after.revision), (before.kvs, before.revision));
    restored.kill();
}

/// Backups to slow readers are streamed piece by piece. A fifth concurrent backup waits, and a
/// compaction past a backup's revision does not end that backup.
pub fn check_bounds() {
    let member = Member::start(&Program::Corestone(IoDriver::Auto), &[]);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let large = "x".repeat(1_000_000);
        for key in 0..20 {
            let put = format!("key: \"k{key}\" value: \"{large}\"");
            client.rpc("KV.Put", &put).await.unwrap();
        }
        // Use one connection per backup, because an unread backup exhausts the flow-control window.
        let (mut clients, mut backups) = (Vec::new(), Vec::new());
        for _ in 0..4 {
            let client = Client::connect(&member.client_url()).await;
            let mut backup = begin(&client, &Metadata::new()).await;
            with_timeout(backup.receive()).await.unwrap().unwrap();
            clients.push(client);
            backups.push(backup);
        }
        let mut fifth = begin(&client, &Metadata::new()).await;
        let early = tokio::time::timeout(std::time::Duration::from_secs(1), fifth.receive()).await;
        assert!(early.is_err(), "the fifth backup waits");
        drop(backups.pop());
        with_timeout(fifth.receive()).await.unwrap().unwrap();
        drop(fifth);

        let put = client.rpc("KV.Put", r#"key: "k0""#).await.unwrap();
        let compact = format!("revision: {} physical: true", number(&put, "header.revision"));
        client.rpc("KV.Compact", &compact).await.unwrap();
        while let Some(piece) = with_timeout(backups[0].receive()).await {
            piece.unwrap();
        }
    });
}

/// Writes keys with several versions, deletes some, attaches some to a lease, and compacts.
async fn fill(client: &Client) {
    client.rpc("Lease.LeaseGrant", "ID: 77 TTL: 600").await.unwrap();
    for turn in 0..3 {
        for key in 0..KEYS {
            // Some values are longer than a page.
            let value = "v".repeat(if key % 50 == turn { 10_000 } else { 10 + turn });
            let lease = if key % 7 == 0 { 77 } else { 0 };
            let put = format!(r#"key: "k{key:03}" value: "{value}" lease: {lease}"#);
            client.rpc("KV.Put", &put).await.unwrap();
        }
        client.rpc("KV.DeleteRange", r#"key: "k1" range_end: "k2""#).await.unwrap();
    }
    client.rpc("KV.Put", r#"key: "k150""#).await.unwrap();
    let compact = format!("revision: {} physical: true", KEYS + 20);
    client.rpc("KV.Compact", &compact).await.unwrap();
    client.rpc("KV.DeleteRange", r#"key: "k299""#).await.unwrap();
}

/// The parts of a store's state that the tests compare.
struct State {
    kvs: Vec<DynamicMessage>,
    lease_keys: usize,
    revision: i64,
    hash: u64,
}

impl State {
    async fn of(client: &Client) -> State {
        let all = client.rpc("KV.Range", EVERYTHING).await.unwrap();
        let lease = client.rpc("Lease.LeaseTimeToLive", "ID: 77 keys: true").await.unwrap();
        let hash = client.rpc("Maintenance.HashKV", "").await.unwrap();
        State {
            kvs: list(&all, "kvs"),
            lease_keys: value(&lease, "keys").as_list().unwrap().len(),
            revision: number(&all, "header.revision"),
            hash: u64::from(value(&hash, "hash").as_u32().unwrap()),
        }
    }
}

async fn begin(client: &Client, metadata: &Metadata) -> Stream {
    let mut stream = client.open(&Method::named("Maintenance.Snapshot"), metadata);
    stream.send("").await;
    stream.half_close();
    stream
}

/// Downloads a backup and returns the bytes that `snapshot save` would write.
pub async fn save(client: &Client, metadata: &Metadata) -> Vec<u8> {
    let mut stream = begin(client, metadata).await;
    let mut file = Vec::new();
    let mut sizes = Vec::new();
    while let Some(piece) = with_timeout(stream.receive()).await {
        let piece = piece.unwrap();
        file.extend_from_slice(value(&piece, "blob").as_bytes().unwrap());
        sizes.push(file.len() as i64 + number(&piece, "remaining_bytes"));
        assert!(text(&piece, "version").starts_with("3."));
    }
    // The last message is the 32-byte checksum, which `remaining_bytes` does not count.
    let (last, pieces) = sizes.split_last().unwrap();
    assert!(!pieces.is_empty() && pieces.iter().all(|size| size + 32 == *last), "{sizes:?}");
    file
}

pub fn restore_flags(member: &Member) -> Vec<String> {
    vec![
        format!("--data-dir={}", member.data_directory().display()),
        format!("--name={}", member.name()),
        format!("--initial-advertise-peer-urls={}", member.peer_url()),
        format!("--initial-cluster={}", member.initial_cluster_entry()),
    ]
}

pub fn corestone_snapshot(words: &[&str], file: &Path, flags: &[String]) {
    let mut command = Command::new(corestone_binary());
    stdout_of(command.arg("snapshot").args(words).arg(file).args(flags));
}

/// Runs a command, asserts that it succeeds, and returns its standard output.
pub fn stdout_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
