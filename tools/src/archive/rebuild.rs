//! Rebuilds one moment of a group as an ordinary backup file: the newest version of each key, the
//! events of the last revision, the leases and the base's users.
//!
//! The changes since the base are kept in a temporary file. Memory holds a digest and a position for
//! each live key, and no values.
//!
//! Invariants:
//! - The same moment gives the same bytes, unless the TTLs of some leases are unknown.
//! - Every lease that a key has is in the file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::pin::pin;

use api::KeyValue;
use aws_lc_rs::digest::{SHA256, digest};
use engine::mvcc::version::Position;
use futures_util::StreamExt;
use member::base::checksum::Checksum;
use member::base::progress;
use member::base::safe_text::Quoted;
use member::restore::file::BackupFile;
use member::restore::{SnapshotError, versions};
use net::etcd::backup::record::{self, RevisionKey};
use net::etcd::backup::{Plan, Writer, users};
use prost::Message;

use super::error::{ArchiveError, defect_of, in_thread};
use super::leases::Ttl;
use super::moment::Moment;
use super::segment::{Change, Revision};
use super::series::Series;
use super::store::Scratch;
use super::time;
use crate::common::saved_settings::SavedSettings;

/// The segments in which a restore looks for settings that no earlier mark has.
const SETTINGS_SEGMENTS_MAX: usize = 16;
/// The keys with unknown TTLs that a message names.
const NAMED_KEYS_MAX: usize = 3;
/// How much of the file is passed on at a time.
const PIECE_SIZE_BYTES: usize = 1 << 20;

/// Receives the bytes of the file.
pub(super) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), SnapshotError>;
type Visitor<'a> = &'a mut dyn FnMut(Position, KeyValue<'_>, bool) -> Result<(), SnapshotError>;

/// A moment that is ready to be written.
#[derive(Debug)]
pub(super) struct Rebuilt {
    versions: Versions,
    pub revision: i64,
    /// The base's Raft term.
    term: u64,
    /// The positions of the versions that are live, in order.
    live: Vec<Position>,
    /// By their IDs' bits, which is the order in the file.
    leases: BTreeMap<u64, Ttl>,
    /// For the leases whose TTLs the archive lacks.
    pub unknown_ttl_s: i64,
    /// The keyspace's settings, if this is shard 0 and the archive has them.
    pub settings: Option<SavedSettings>,
    /// Whether the file has the deletions of its revision.
    keeps_deletions: bool,
    /// How and why the result differs from the cluster at that moment.
    pub warnings: Vec<String>,
}

/// The versions of the base, and those after it.
#[derive(Debug)]
struct Versions {
    base: BackupFile,
    /// Changes in order, each after its size.
    changes: File,
}

/// Writes the file of changes, and leaves out the parts of revisions that were not finished.
struct ChangesWriter {
    file: BufWriter<File>,
    size_bytes: u64,
    /// Where the last whole revision ends.
    whole_bytes: u64,
}

impl ChangesWriter {
    fn add(&mut self, part: &Revision) -> io::Result<()> {
        if part.offset == 0 && self.whole_bytes < self.size_bytes {
            self.size_bytes = self.file.seek(SeekFrom::Start(self.whole_bytes))?;
        }
        for change in part.changes.iter().map(Message::encode_to_vec) {
            self.file.write_all(&(change.len() as u32).to_le_bytes())?;
            self.file.write_all(&change)?;
            self.size_bytes += (size_of::<u32>() + change.len()) as u64;
        }
        if !part.has_more {
            self.whole_bytes = self.size_bytes;
        }
        Ok(())
    }

    fn finish(self) -> io::Result<File> {
        let file = self.file.into_inner()?;
        file.set_len(self.whole_bytes)?;
        // The file has no checksums, and only a sync reports a write that the disk has failed.
        file.sync_data().map(|()| file)
    }
}

impl Rebuilt {
    pub(super) async fn read(
        series: &Series,
        moment: &Moment,
        scratch: &Scratch,
    ) -> Result<Rebuilt, ArchiveError> {
        let (base, contents) = series.fetch_base(&moment.base, scratch).await?;
        let file = BufWriter::new(scratch.file()?);
        let mut changes = ChangesWriter { file, size_bytes: 0, whole_bytes: 0 };
        let keep = |part: &Revision| changes.add(part).map_err(Scratch::failed);
        let mut state = moment.replay(series, &contents.leases, keep).await?;
        let changes = in_thread(move || changes.finish()).await.map_err(Scratch::failed)?;
        let versions = Versions { base, changes };
        let (found, versions) = in_thread(move || (versions.find_live(), versions)).await;
        let (live, used_leases) =
            found.map_err(|error| series.unusable_base(&moment.base, error))?;
        if state.settings.is_none() && series.group.shard == 0 {
            let sequence = state.leases.sequence().unwrap_or(moment.base.replay_from);
            state.settings = settings_from(series, sequence).await?;
        }
        state.leases.look_ahead(&used_leases, series, scratch).await?;
        let ids = state.leases.listed().chain(&used_leases);
        let leases: BTreeMap<_, _> =
            ids.map(|id| (id.cast_unsigned(), state.leases.ttl_of(*id))).collect();
        let mut warnings = Vec::new();
        if state.has_newer_users {
            warnings.push(format!(
                "users or roles changed shortly before this moment; those of {} are restored",
                time::show(moment.base.time_us)
            ));
        }
        Ok(Rebuilt {
            versions,
            revision: state.revision,
            term: contents.term.max(1),
            live,
            leases,
            unknown_ttl_s: engine::limits::LEASE_TTL_S_MAX,
            settings: state.settings.and_then(|text| serde_json::from_str(&text).ok()),
            keeps_deletions: !contents.may_lack_deletions || contents.revision < state.revision,
            warnings,
        })
    }

    /// Visits the live keys, in the order of their revisions.
    pub(super) fn for_each_key(
        &self,
        mut visit: impl FnMut(&KeyValue<'_>),
    ) -> Result<(), SnapshotError> {
        let mut live = self.live.iter().peekable();
        self.versions.for_each(&mut |at, kv, _| {
            if live.next_if_eq(&&at).is_some() {
                visit(&kv);
            }
            Ok(())
        })
    }

    /// Describes the keys whose leases have one of these kinds of TTL, if there are any.
    pub(super) fn keys_with(&self, wanted: &[Ttl]) -> Result<Option<String>, SnapshotError> {
        if !self.leases.values().any(|ttl| wanted.contains(ttl)) {
            return Ok(None);
        }
        let (mut count, mut names) = (0, Vec::new());
        self.for_each_key(|kv| {
            if self.leases.get(&kv.lease.cast_unsigned()).is_some_and(|ttl| wanted.contains(ttl)) {
                names.extend((count < NAMED_KEYS_MAX).then(|| Quoted(kv.key).to_string()));
                count += 1;
            }
        })?;
        names.extend((NAMED_KEYS_MAX < count).then(|| "...".to_owned()));
        Ok(Some(format!(
            "{count} {} ({})",
            if count == 1 { "key" } else { "keys" },
            names.join(", ")
        )))
    }

    pub(super) fn write(&self, sink: Sink<'_>) -> Result<(), SnapshotError> {
        let _spinner = progress::spinner("Writing the backup");
        let plan = self.pass(None, &mut |_| Ok(()))?;
        let mut checksum = Checksum::default();
        self.pass(Some(plan), &mut |bytes| {
            checksum.update(bytes);
            sink(bytes)
        })?;
        sink(&checksum.finish())
    }

    /// Produces the file without its checksum. The first pass has no plan, and only measures.
    fn pass(&self, plan: Option<Plan>, sink: Sink<'_>) -> Result<Plan, SnapshotError> {
        let (mut bytes, mut value) = (Vec::new(), Vec::new());
        let mut writer = Writer::new(plan, &mut bytes);
        let (mut live, mut has_events) = (self.live.iter().peekable(), false);
        self.versions.for_each(&mut |at, kv, is_deletion| {
            if live.next_if_eq(&&at).is_none() && at.main != self.revision {
                return Ok(());
            }
            has_events = at.main == self.revision;
            let place = RevisionKey { main: at.main, sub: at.sub.into() };
            value.clear();
            if is_deletion {
                record::encode_key_value(
                    &mut value,
                    &KeyValue { key: kv.key, ..KeyValue::default() },
                );
                writer.put(&place.encode_deletion(), &value, &mut bytes);
            } else {
                record::encode_key_value(&mut value, &kv);
                writer.put(&place.encode(), &value, &mut bytes);
            }
            if PIECE_SIZE_BYTES <= bytes.len() {
                sink(&bytes)?;
                bytes.clear();
            }
            Ok(())
        })?;
        if !has_events {
            // etcd's tools read the store's revision from the last record.
            let place = RevisionKey { main: self.revision, sub: 0 };
            writer.put(&place.encode_deletion(), &[], &mut bytes);
        }
        writer.end_bucket(record::KEYS, &mut bytes);
        self.write_metadata(&mut writer, &mut bytes)?;
        let plan = writer.finish(&mut bytes);
        sink(&bytes).map(|()| plan)
    }

    fn write_metadata(
        &self,
        writer: &mut Writer,
        bytes: &mut Vec<u8>,
    ) -> Result<(), SnapshotError> {
        for (id, ttl) in &self.leases {
            let ttl_s = match *ttl {
                Ttl::Seconds(ttl_s) => ttl_s,
                Ttl::Ended | Ttl::Unknown => self.unknown_ttl_s,
            };
            let (key, value) = record::encode_lease(id.cast_signed(), ttl_s);
            writer.put(&key, &value, bytes);
        }
        writer.end_bucket(record::LEASES, bytes);
        let (compacted, one) =
            (RevisionKey { main: self.revision, sub: 0 }.encode(), 1_u64.to_be_bytes());
        let term = self.term.to_be_bytes();
        let mut meta = BTreeMap::<&[u8], &[u8]>::from([
            (record::APPLIED_INDEX, &one[..]),
            (record::APPLIED_TERM, &term),
            (record::COMPACTED, &compacted),
            (record::COMPACTING, &compacted),
            (record::STORAGE_VERSION, b"3.6.0"),
        ]);
        if self.keeps_deletions {
            meta.insert(record::KEEPS_DELETIONS, &[1]);
        }
        meta.iter().for_each(|(key, value)| writer.put(key, value, bytes));
        writer.end_bucket(record::META, bytes);
        for bucket in record::OTHERS {
            if [record::AUTH, users::ROLES, users::USERS].contains(&bucket) {
                let base = &self.versions.base;
                base.for_each(bucket, |key, value| {
                    if key.is_empty() {
                        return Err(base.refuse(format_args!("a record of {bucket} has no key")));
                    }
                    writer.put(key, value, bytes);
                    Ok(())
                })?;
            }
            writer.end_bucket(bucket, bytes);
        }
        Ok(())
    }
}

impl Versions {
    /// Visits every version, oldest first, with whether it is a deletion.
    fn for_each(&self, visit: Visitor<'_>) -> Result<(), SnapshotError> {
        versions::for_each(&self.base, &indicatif::ProgressBar::hidden(), &mut *visit)?;
        let unreadable = |error| SnapshotError::Usage(Scratch::failed(error).to_string());
        let mut changes = BufReader::new(&self.changes);
        changes.rewind().map_err(unreadable)?;
        let mut at = Position::first_of(0);
        while let Some(Change { kv, is_deletion }) =
            read_change(&mut changes).map_err(unreadable)?
        {
            let sub = if at.main == kv.mod_revision { at.sub + 1 } else { 0 };
            at = Position { main: kv.mod_revision, sub };
            visit(at, KeyValue::from(&kv), is_deletion)?;
        }
        Ok(())
    }

    /// Returns the positions of the live versions in order, and their leases.
    fn find_live(&self) -> Result<(Vec<Position>, BTreeSet<i64>), SnapshotError> {
        let _spinner = progress::spinner("Finding the live keys");
        let mut live = HashMap::new();
        self.for_each(&mut |at, kv, is_deletion| {
            let name = name_of(kv.key);
            match is_deletion {
                true => live.remove(&name),
                false => live.insert(name, (at, kv.lease)),
            };
            Ok(())
        })?;
        let leases = live.values().map(|(_, lease)| *lease).filter(|lease| *lease != 0).collect();
        let mut positions: Vec<_> = live.into_values().map(|(at, _)| at).collect();
        positions.sort_unstable();
        Ok((positions, leases))
    }
}

/// The first settings from a segment on. A moment can precede the first poll.
async fn settings_from(series: &Series, sequence: u64) -> Result<Option<String>, ArchiveError> {
    let later =
        series.sequences.iter().copied().filter(|it| (sequence..series.scope.end).contains(it));
    let mut segments = pin!(series.segments(later.take(SETTINGS_SEGMENTS_MAX)));
    while let Some(segment) = segments.next().await {
        let Ok(segment) = defect_of(segment)? else { continue };
        if let Some(settings) = segment.marks().find_map(|mark| mark.settings.clone()) {
            return Ok(Some(settings));
        }
    }
    Ok(None)
}

/// Stands for a key of any length.
pub(super) fn name_of(key: &[u8]) -> [u8; 16] {
    *digest(&SHA256, key).as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

fn read_change(changes: &mut impl BufRead) -> io::Result<Option<Change>> {
    if changes.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut size_bytes = [0; 4];
    changes.read_exact(&mut size_bytes)?;
    let mut change = Vec::new();
    changes.take(u32::from_le_bytes(size_bytes).into()).read_to_end(&mut change)?;
    Change::decode(bytes::Bytes::from(change)).map(Some).map_err(io::Error::other)
}
