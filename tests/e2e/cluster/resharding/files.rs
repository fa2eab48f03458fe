//! Merges backups whose files the test writes itself.

use api::KeyValue;
use api::keyspace::{SHARDS_MAX, shard_of};
use api::routing::{LOCAL_LEASE_MARK, LOCAL_LEASE_RANDOM_BITS};
use kit::blocking::Client;
use kit::tool::spawn;
use net::etcd::backup::Writer;
use net::etcd::backup::record::{self, RevisionKey};
use serde_json::json;

use super::Site;
use crate::query::WAIT;
use crate::run_in_pairs;

const LOCAL: i64 = LOCAL_LEASE_MARK << LOCAL_LEASE_RANDOM_BITS;

/// Writes a backup with a file for each of `shards`. It has one key of that shard at revision 2, with a
/// local lease, and its own TTL for lease 1. Like those of release 0.1.0, it may lack deletions.
fn write_backup(directory: &str, shards: &[u16], value: &[u8]) {
    std::fs::create_dir(directory).unwrap();
    let mut checksums = Vec::new();
    for (number, shard) in shards.iter().enumerate() {
        let mut names = (0..1 << 20).map(|name: u32| name.to_string().into_bytes());
        let key = &names.find(|key| shard_of(key, shards.len() as u16) == *shard).unwrap();
        let (lease, place) = (LOCAL + i64::from(*shard), RevisionKey { main: 2, sub: 0 }.encode());
        let kv = KeyValue { key, value, create_revision: 2, mod_revision: 2, version: 1, lease };
        let (mut plan, mut file, mut version) = (None, Vec::new(), Vec::new());
        record::encode_key_value(&mut version, &kv);
        for _ in 0..2 {
            file.clear();
            let mut writer = Writer::new(plan, &mut file);
            writer.put(&place, &version, &mut file);
            writer.end_bucket(record::KEYS, &mut file);
            for (id, ttl_s) in [(1, 600 + i64::from(shard % 3)), (lease, 900)] {
                let (key, value) = record::encode_lease(id, ttl_s);
                writer.put(&key, &value, &mut file);
            }
            writer.end_bucket(record::LEASES, &mut file);
            writer.put(record::COMPACTED, &place, &mut file);
            writer.end_bucket(record::META, &mut file);
            plan = Some(writer.finish(&mut file));
        }
        let checksum = kit::backup_file::checksum(&file);
        file.extend(checksum);
        checksums.push(checksum.map(|byte| format!("{byte:02x}")).concat());
        std::fs::write(format!("{directory}/shard-{number}.db"), file).unwrap();
    }
    let manifest = json!({ "format": 1, "checksums": checksums });
    std::fs::write(format!("{directory}/manifest.json"), manifest.to_string()).unwrap();
}

#[test]
fn a_merge_checks_the_old_shards_and_places_each_lease() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    let (swapped, backup) = (site.path("swapped"), site.path("backup"));
    write_backup(&swapped, &[0, 2, 1], b"");
    site.root.fails(&format!("keyspace restore new {swapped} --shards=2"), 1, "belongs to shard 2");
    write_backup(&backup, &[0, 1, 2, 3, 4], b"");
    site.root.ok(&format!("keyspace restore new {backup} --shards=2 --bump-revision=0"));
    let states =
        ["new/0", "new/1"].map(|it| Client::at(site.member.client_url(), Some(it)).state());
    assert_eq!(states[0].keys.len() + states[1].keys.len(), 5);
    for state in states {
        let leases = state.keys.values().map(|kv| (kv.lease, 900)).chain([(1, 602)]);
        assert_eq!((state.revision, state.leases), (3, leases.collect()));
    }
    std::fs::remove_file(format!("{backup}/manifest.json")).unwrap();
    let restore = site.root.with(&format!("keyspace restore other {backup}"));
    for flags in ["--check-only", "--shards=1", "--shards=5"] {
        restore.fails(flags, 1, "give it as --saved-shards");
    }
    restore.fails("--saved-shards=4", 1, "shard-4.db: a keyspace with 4 shards has no such file");
    restore.fails("--saved-shards=6", 1, "shard-5.db: it is missing");
    let restored = restore.run("--saved-shards=5 --shards=1").succeeds();
    assert!(restored.stderr.contains("are of separate moments"), "{restored:?}");
    assert_eq!(Client::at(site.member.client_url(), Some("other")).state().keys.len(), 5);
}

#[test]
fn the_memory_of_a_merge_does_not_grow_with_the_values() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    site.protect_cluster();
    let [small, large] = [48, 96].map(|size_kib| {
        let name = format!("of-{size_kib}");
        let backup = site.path(&name);
        write_backup(&backup, &Vec::from_iter(0..SHARDS_MAX), &vec![7; size_kib << 10]);
        let mut restore =
            spawn(&mut site.root.command(["keyspace", "restore", &name, &backup, "--shards=3"]));
        let mut peak_kib = 0;
        WAIT.every_ms(2).until("the end of the restore", || {
            let status = std::fs::read_to_string(format!("/proc/{}/status", restore.id())).unwrap();
            let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
            words.nth(1).map(|kib| peak_kib = kib.parse::<u64>().unwrap()).is_none()
        });
        assert!(restore.wait().unwrap().success());
        peak_kib
    });
    println!("the peaks were {small} and {large} KiB");
    assert!(0 < large && large < small + small / 10);
}
