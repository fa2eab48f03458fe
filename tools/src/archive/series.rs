//! Reads the *series* of one group: its numbered segments, and the bases that they refer to.
//!
//! Every header names the newest base, so the series divides into *spans*, one for each base. They
//! are found by reading one header per span, from the newest segment backwards.
//!
//! Invariants:
//! - A file that is returned has passed its checksums, and is the one that belongs at its path.
//! - The newest readable header decides what has expired. An expired file is never a defect.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use member::restore::SnapshotError;
use member::restore::contents::Contents;
use member::restore::file::BackupFile;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

use super::error::{ArchiveError, Defect, defect_of, in_thread};
use super::group::{Group, sequence_in};
use super::segment::{Base, HEAD_SIZE_BYTES_MAX, Header, SEGMENT_SIZE_BYTES_MAX, Segment};
use super::store::{Scratch, Store};

/// The segments that are requested at the same time.
const READS_IN_FLIGHT_MAX: usize = 8;
const SEGMENT_MISSING: &str = "the segment is missing";
pub(super) const SEGMENT_UNRELATED: &str = "the segment does not continue the one before it";

/// The moments that are restored from one base.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub base: Base,
    /// The first revision that a restore by number takes from this span. The revision at which a base
    /// was added belongs to the span before, for as long as that is retained.
    pub first_revision: i64,
    /// The segment and the time of the first moment.
    pub sequence: u64,
    pub from_us: i64,
    /// The last readable segment that names the base.
    pub last: Header,
}

/// A group's series, as it was when it was opened, or one timeline of it.
#[derive(Clone, Debug)]
pub(super) struct Series {
    store: Store,
    pub group: Group,
    /// The numbers of the segments that exist, in ascending order.
    pub sequences: Vec<u64>,
    /// The newest readable header.
    pub tail: Option<Header>,
    /// The name and the first segment of each of the group's timelines, oldest first.
    pub timelines: Vec<(u64, u64)>,
    /// The segments to which `spans` and `defects` are limited.
    pub scope: Range<u64>,
    /// Oldest first.
    pub spans: Vec<Span>,
    /// The missing segments, and those whose headers were needed and are corrupt. In order.
    pub defects: Vec<Defect>,
}

impl Series {
    /// A series whose files can be read by their numbers. Sends no request.
    pub(super) fn unlisted(store: &Store, group: &Group) -> Series {
        let (sequences, tail, timelines, spans, defects) = Default::default();
        let (store, group) = (store.clone(), group.clone());
        Series { store, group, sequences, tail, timelines, scope: 0..u64::MAX, spans, defects }
    }

    pub(super) async fn open(store: &Store, group: &Group) -> Result<Series, ArchiveError> {
        let mut sequences = Vec::new();
        let note = |name: &str, _| sequences.extend(sequence_in(name).filter(|it| 0 < *it));
        store.list(&group.segments_directory(), note).await?;
        sequences.sort_unstable();
        sequences.dedup();
        let mut series = Series { sequences, ..Series::unlisted(store, group) };
        let mut defects = Vec::new();
        series.tail = series.readable_header(1, u64::MAX, &mut defects).await?;
        series.find_missing(&mut defects).await?;
        series.find_spans(&mut defects).await?;
        defects.sort();
        series.defects = defects;
        Ok(series)
    }

    /// One timeline of a group, if it has that.
    pub(super) async fn open_timeline(
        store: &Store,
        group: &Group,
        timeline: u64,
    ) -> Result<Option<Series>, ArchiveError> {
        Ok(Series::open(store, group).await?.by_timeline().find(|it| it.timeline() == timeline))
    }

    /// The newest timeline within the scope.
    pub(super) fn timeline(&self) -> u64 {
        self.timelines.iter().rfind(|(_, first)| *first < self.scope.end).map_or(1, |it| it.0)
    }

    /// Each timeline by itself, oldest first. A series without a readable header has one.
    pub(super) fn by_timeline(&self) -> impl Iterator<Item = Series> {
        let borders = self.timelines.iter().skip(1).map(|(_, first)| *first);
        let scopes = [0].into_iter().chain(borders.clone()).zip(borders.chain([u64::MAX]));
        scopes.map(|(start, end)| {
            let mut series = Series { scope: start..end, ..self.clone() };
            series.spans.retain(|span| series.scope.contains(&span.sequence));
            // A run of missing segments is reported by its first, and may cross a border.
            let is_cut =
                self.retained_from() <= start && self.sequences.binary_search(&start).is_err();
            series.defects.extend(is_cut.then(|| self.defect(start, SEGMENT_MISSING)));
            series.defects.retain(|defect| series.scope.contains(&defect.sequence));
            series.defects.sort_by_key(|defect| defect.sequence);
            series.defects.dedup_by_key(|defect| defect.sequence);
            series
        })
    }

    /// The group, and the timeline if it has several, for a message.
    pub(super) fn name(&self) -> String {
        match self.timelines.len() {
            0 | 1 => format!("keyspace {}", self.group),
            _ => format!("keyspace {} in timeline {}", self.group, self.timeline()),
        }
    }

    /// The time of the last moment within the scope.
    pub(super) fn end_us(&self) -> i64 {
        self.spans.last().map_or(0, |span| span.last.time_us)
    }

    /// The number of the last segment, or 0.
    pub(super) fn last_sequence(&self) -> u64 {
        self.sequences.last().copied().unwrap_or(0)
    }

    /// Whether this is what remains of a dropped keyspace whose files could not be removed yet.
    pub(super) fn has_expired(&self) -> bool {
        self.tail
            .as_ref()
            .is_some_and(|it| 0 < it.dropped_for_us && it.retained_from == it.sequence)
    }

    /// The first segment that has not expired.
    pub(super) fn retained_from(&self) -> u64 {
        let first = self.sequences.first().copied().unwrap_or(1);
        self.tail.as_ref().map_or(first, |tail| tail.retained_from)
    }

    async fn find_missing(&mut self, defects: &mut Vec<Defect>) -> Result<(), ArchiveError> {
        let mut expected = self.retained_from();
        let listed = std::mem::take(&mut self.sequences);
        if listed.is_empty() {
            let mut has_bases = false;
            self.store.list(&self.group.bases_directory(), |_, _| has_bases = true).await?;
            defects.extend(has_bases.then(|| self.defect(1, "all segments are missing")));
        }
        for sequence in listed {
            // A listing may lack a file that was created while it ran, and have the next one.
            while expected < sequence
                && self.store.size_of(&self.group.segment_path(expected)).await?.is_some()
            {
                self.sequences.push(expected);
                expected += 1;
            }
            match sequence.checked_sub(expected) {
                None => continue,
                Some(0) => {}
                Some(1) => defects.push(self.defect(expected, SEGMENT_MISSING)),
                Some(_) => {
                    let reason =
                        format!("{SEGMENT_MISSING}, and so are all up to {}", sequence - 1);
                    defects.push(self.defect(expected, &reason));
                }
            }
            self.sequences.push(sequence);
            expected = sequence + 1;
        }
        Ok(())
    }

    async fn find_spans(&mut self, defects: &mut Vec<Defect>) -> Result<(), ArchiveError> {
        let (first, mut next) = (self.retained_from(), self.tail.clone());
        while let Some(last) = next {
            let start = last.base.as_ref().map_or(last.chain, |base| base.sequence);
            self.timelines.pop_if(|(name, _)| *name == last.timeline());
            self.timelines.push((last.timeline(), last.chain));
            if let Some(base) = last.base.clone().filter(|base| first <= base.replay_from) {
                if let Some(later) = self.spans.last_mut().filter(|it| it.last.chain == last.chain)
                {
                    later.first_revision += 1;
                }
                let Base { first_revision, sequence, time_us: from_us, .. } = base;
                self.spans.push(Span { base, first_revision, sequence, from_us, last });
            }
            next = self.readable_header(first, start - 1, defects).await?;
        }
        self.spans.reverse();
        self.timelines.reverse();
        Ok(())
    }

    /// The newest readable header from segment `first` to `last`. Notes the corrupt ones after it.
    pub(super) async fn readable_header(
        &self,
        first: u64,
        last: u64,
        defects: &mut Vec<Defect>,
    ) -> Result<Option<Header>, ArchiveError> {
        let end = self.sequences.partition_point(|sequence| *sequence <= last);
        let start = self.sequences[..end].partition_point(|sequence| *sequence < first);
        for sequence in self.sequences[start..end].iter().rev() {
            match defect_of(self.header(*sequence).await)? {
                Ok(header) => return Ok(Some(header)),
                Err(defect) => defects.push(defect),
            }
        }
        Ok(None)
    }

    async fn header(&self, sequence: u64) -> Result<Header, ArchiveError> {
        let bytes = self.read(sequence, HEAD_SIZE_BYTES_MAX + size_of::<u32>() as u64).await?;
        let (header, _) = Header::read(&bytes).map_err(|reason| self.defect(sequence, reason))?;
        self.check_place(&header, sequence)?;
        Ok(header)
    }

    /// Reads segments in order, several at a time.
    pub(super) fn segments(
        &self,
        sequences: impl Iterator<Item = u64>,
    ) -> impl Stream<Item = Result<Segment, ArchiveError>> {
        let read = move |sequence| async move {
            let bytes = self.read(sequence, SEGMENT_SIZE_BYTES_MAX).await?;
            let segment = Segment::read(&bytes).map_err(|reason| self.defect(sequence, reason))?;
            self.check_place(&segment.header, sequence)?;
            Ok(segment)
        };
        stream::iter(sequences).map(read).buffered(READS_IN_FLIGHT_MAX)
    }

    /// Reads one segment. `None` if it is missing or corrupt.
    pub(super) async fn segment(&self, sequence: u64) -> Result<Option<Segment>, ArchiveError> {
        let segment = std::pin::pin!(self.segments(std::iter::once(sequence))).next().await;
        Ok(defect_of(segment.transpose())?.ok().flatten())
    }

    async fn read(&self, sequence: u64, size_bytes: u64) -> Result<Bytes, ArchiveError> {
        let bytes = self.store.read_start(&self.group.segment_path(sequence), size_bytes).await?;
        Ok(bytes.ok_or_else(|| self.defect(sequence, SEGMENT_MISSING))?)
    }

    fn check_place(&self, header: &Header, sequence: u64) -> Result<(), Defect> {
        let is_in_place =
            header.sequence == sequence && header.group == self.group.directory_name();
        let misplaced = || self.defect(sequence, "the file holds another segment");
        is_in_place.then_some(()).ok_or_else(misplaced)
    }

    pub(super) fn defect(&self, sequence: u64, reason: &str) -> Defect {
        Defect { sequence, path: self.group.segment_path(sequence), reason: reason.to_owned() }
    }

    pub(super) fn base_path(&self, base: &Base) -> String {
        self.group.base_path(base.replay_from, base.nonce)
    }

    fn base_defect(&self, base: &Base, reason: String) -> ArchiveError {
        Defect { sequence: base.sequence, path: self.base_path(base), reason }.into()
    }

    /// Checks that a base's file exists and has its size.
    pub(super) async fn find_base(&self, base: &Base) -> Result<(), ArchiveError> {
        let reason = match self.store.size_of(&self.base_path(base)).await? {
            Some(size) if size == base.size_bytes => return Ok(()),
            Some(size) => format!("the base has {size} bytes instead of {}", base.size_bytes),
            None => "the base is missing".to_owned(),
        };
        Err(self.base_defect(base, reason))
    }

    /// Copies a base to a temporary file, and verifies it.
    pub(super) async fn fetch_base(
        &self,
        base: &Base,
        scratch: &Scratch,
    ) -> Result<(BackupFile, Contents), ArchiveError> {
        self.find_base(base).await?;
        let (path, mut file) = (self.base_path(base), scratch.file()?);
        self.store.download(&path, base.size_bytes, &mut file).await?;
        let is_expected = stated_checksum(&file, base.size_bytes).is_ok_and(|it| it == base.sha256);
        let opened = in_thread(move || open_backup(file, &path)).await;
        let opened = opened.map_err(|error| self.unusable_base(base, error))?;
        if !is_expected || opened.1.revision != base.revision {
            return Err(self.base_defect(base, "the file holds another base".to_owned()));
        }
        Ok(opened)
    }

    /// The defect of a base that the reader of backup files has refused.
    pub(super) fn unusable_base(&self, base: &Base, error: SnapshotError) -> ArchiveError {
        let SnapshotError::Backup { reason, .. } = error else { return error.into() };
        let reason = match reason.starts_with("expected sha256") {
            true => "the base fails its checksum".to_owned(),
            false => format!("the base cannot be restored: {reason}"),
        };
        self.base_defect(base, reason)
    }
}

/// Parses the value of `--timeline`.
pub(super) fn parse_timeline(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "give a name that `corestone backup list` shows, such as 2")
}

pub(super) fn no_timeline(name: u64) -> ArchiveError {
    ArchiveError::Refused(format!(
        "the archive has no timeline {name} of that keyspace; `corestone backup list` shows its timelines"
    ))
}

/// Verifies a backup file's checksum, and reads its metadata. Errors call it `name`.
pub(super) fn open_backup(file: File, name: &str) -> Result<(BackupFile, Contents), SnapshotError> {
    let backup = BackupFile::from_written(file, name)?;
    let contents = Contents::read(&backup)?;
    Ok((backup, contents))
}

/// The checksum that ends a backup file.
pub(super) fn stated_checksum(file: &File, size_bytes: u64) -> std::io::Result<Bytes> {
    let mut checksum = vec![0; CHECKSUM_SIZE_BYTES];
    file.read_exact_at(&mut checksum, size_bytes.saturating_sub(CHECKSUM_SIZE_BYTES as u64))?;
    Ok(checksum.into())
}
