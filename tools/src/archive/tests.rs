//! Checks the readers of an archive against segments that are corrupt, or that pass their checksums
//! but have arbitrary contents. The tests with real clusters are in `tests/e2e/archive`.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use net::etcd::proto::mvccpb::KeyValue;
use prost::Message;

use super::group::{Group, sequence_in};
use super::moment::{Moment, Target};
use super::rebuild::Rebuilt;
use super::segment::{Change, Header, Record, Revision, Segment};
use super::series::Series;
use super::store::{Scratch, Store};
use super::survey::{Depth, survey};

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/archive-2");

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = directory.read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

fn segments_in(root: &Path) -> Vec<PathBuf> {
    files_in(&root.join(Group::default_keyspace().segments_directory()))
}

pub(super) fn copy_of_fixture() -> tempfile::TempDir {
    let (root, group) = (tempfile::tempdir().unwrap(), Group::default_keyspace());
    for directory in [group.segments_directory(), group.bases_directory(), String::new()] {
        std::fs::create_dir_all(root.path().join(&directory)).unwrap();
        for file in files_in(&Path::new(FIXTURE).join(&directory)).iter().filter(|it| it.is_file())
        {
            std::fs::copy(file, root.path().join(&directory).join(file.file_name().unwrap()))
                .unwrap();
        }
    }
    root
}

#[test]
fn every_changed_byte_and_every_truncation_of_a_segment_is_detected() {
    for path in segments_in(Path::new(FIXTURE)) {
        let intact = Bytes::from(std::fs::read(path).unwrap());
        Segment::read(&intact).unwrap();
        assert!(Segment::read(&[&intact[..], b"\n"].concat().into()).is_err());
        for offset in 0..intact.len() {
            assert!(Segment::read(&intact.slice(..offset)).is_err());
            let mut changed = intact.to_vec();
            changed[offset] ^= 1 << (offset % 8);
            assert!(Segment::read(&changed.into()).is_err());
        }
    }
}

/// Changes each byte of each segment in turn, and corrects the segment's checksums.
#[test]
fn wrong_contents_with_right_checksums_cause_no_panic() {
    let (root, group) = (copy_of_fixture(), Group::default_keyspace());
    let (store, scratch) =
        (Store::open(root.path().to_str().unwrap()).unwrap(), Scratch::new(None));
    let examine = |revision: i64| {
        let (store, scratch, group) = (&store, &scratch, &group);
        async move {
            survey(store, None, None, Depth::Names).await?;
            let series = Series::open(store, group).await?;
            let moment = Moment::find(&series, Target::Revision(revision), None).await?;
            let rebuilt = Rebuilt::read(&series, &moment, scratch).await?;
            Ok::<_, super::ArchiveError>(rebuilt.write(&mut |_| Ok(()))?)
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (mut restored, mut refused) = (0, 0);
    for (number, path) in segments_in(root.path()).iter().enumerate() {
        let intact = std::fs::read(path).unwrap();
        let (header, offset) = Header::read(&intact).unwrap();
        let contents = [&header.encode_to_vec()[..], &intact[offset..]].concat();
        for position in (number % 7..contents.len()).step_by(7) {
            let mut changed = contents.clone();
            changed[position] ^= [0x01, 0x40, 0xff][position % 3];
            let (head, body) = changed.split_at(header.encoded_len());
            let Ok(mut head) = Header::decode(head) else { continue };
            std::fs::write(path, head.seal(body)).unwrap();
            match runtime.block_on(examine(header.last_revision)) {
                Ok(()) => restored += 1,
                Err(_) => refused += 1,
            }
        }
        std::fs::write(path, intact).unwrap();
    }
    assert!(0 < restored && 0 < refused, "{restored} restored, {refused} refused");
}

#[test]
fn the_parts_of_a_revision_count_only_once_the_last_has_followed() {
    let (root, group) = (copy_of_fixture(), Group::default_keyspace());
    let store = Store::open(root.path().to_str().unwrap()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    // Appends a segment with one part, and returns the keys of one letter at the archive's end.
    let append = |key: &'static str, offset, has_more: bool| {
        runtime.block_on(async {
            let mut header = Series::open(&store, &group).await?.tail.unwrap().next();
            let (number, mut body, mut keys) = (header.last_revision + 1, Vec::new(), Vec::new());
            let kv = KeyValue { key: key.into(), mod_revision: number, ..KeyValue::default() };
            let changes = vec![Change { kv, is_deletion: false }];
            Record::Revision(Revision { number, time_us: 0, changes, offset, has_more })
                .append_to(&mut body);
            header.last_revision += i64::from(!has_more);
            store.create(&group.segment_path(header.sequence), header.seal(&body)).await?;
            let series = Series::open(&store, &group).await?;
            let moment = Moment::find(&series, Target::Latest, None).await?;
            let rebuilt = Rebuilt::read(&series, &moment, &Scratch::new(None)).await?;
            assert_eq!(rebuilt.revision, header.last_revision);
            rebuilt.for_each_key(|kv| keys.extend(kv.key.first().filter(|_| kv.key.len() == 1)))?;
            Ok::<_, super::ArchiveError>(String::from_utf8(keys).unwrap())
        })
    };
    for (key, offset) in [("a", 0), ("b", 1), ("c", 2), ("d", 0)] {
        assert_eq!(append(key, offset, true).unwrap(), "");
    }
    assert_eq!(append("e", 1, false).unwrap(), "de");
    assert_eq!(append("f", 0, true).unwrap(), "de");
    assert!(append("g", 2, false).unwrap_err().to_string().contains("does not continue"));
}

#[test]
fn only_the_archives_own_names_are_recognised() {
    let shard = Group { keyspace: "a-b".to_owned(), id: 0x1f, shard: 3, shards: 8 };
    assert_eq!(Group::from_directory_name("a-b.000000000000001f.3-of-8"), Some(shard));
    for name in ["a.1f.3-of-8", "a.000000000000001f.8-of-8", "A.000000000000001f.0-of-1", "."] {
        assert_eq!(Group::from_directory_name(name), None, "{name}");
    }
    assert_eq!(sequence_in("0000000000000012.seg"), Some(12));
    assert_eq!(sequence_in("0000000000000012-00000000000000ff.db"), Some(12));
    for name in ["0000000000000012.seg.bak", "12.seg", "+000000000000012.seg", "000000000000001é"]
    {
        assert_eq!(sequence_in(name), None, "{name}");
    }
}
