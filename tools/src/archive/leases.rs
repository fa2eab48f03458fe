//! Works out the leases of a moment, and their TTLs, from the records of a series.
//!
//! A key can be archived before the TTL of its lease, so a missing TTL is taken from the first later
//! record that has it.
//!
//! Invariants:
//! - A lease counts as ended only if a list lacks it that the source made after the lease's key was
//!   written. The first mark after the key may have an older list, unless another connection made it.
//! - Once a lease is found or has ended, no further record changes its TTL. Only the TTLs that are
//!   reported as unknown can change as the archive grows.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;

use futures_util::StreamExt;

use super::error::{ArchiveError, defect_of};
use super::segment::{Header, Lease, Mark, Record, Segment};
use super::series::Series;
use super::store::Scratch;

/// The TTL of a lease that a key has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ttl {
    Seconds(i64),
    /// The lease ended before its TTL was read. It may have been revoked, so its life bounds no TTL.
    Ended,
    /// The lease may have lived on.
    Unknown,
}

/// The leases whose TTLs a series lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub leases: usize,
    /// The first revision with a key that has one of them.
    pub from_revision: i64,
}

/// What a base and the records after it say about leases. The maps hold TTLs by ID.
#[derive(Debug, Default)]
pub(super) struct Leases {
    base_revision: i64,
    /// The leases that were last seen.
    listed: BTreeMap<i64, i64>,
    /// Those whose TTLs were read for the keys of the last segment, or after the moment.
    found: HashMap<i64, i64>,
    /// Those that were listed or found earlier. A new key with such an ID may have a new lease, and
    /// removes it.
    former: HashMap<i64, i64>,
    /// The other leases of keys, unless they have ended, each with the revision of its first key.
    unknown: HashMap<i64, i64>,
    /// The segment that is being read, and how many of its records have been.
    place: Option<(Header, usize)>,
    /// The last whole revision.
    revision: i64,
    /// The list of the next mark was made after this revision.
    listed_after: i64,
    /// The chain is broken, so what the next marks leave out proves nothing.
    lacks_marks: bool,
    /// A file that could not be read may have a TTL, and another copy of the archive may have that file.
    lacks_files: bool,
    /// The moment has passed, and records only supply unknown TTLs.
    is_past: bool,
}

impl Leases {
    pub(super) fn of_base(base_revision: i64, leases: &[(i64, i64)]) -> Leases {
        Leases { base_revision, listed: leases.iter().copied().collect(), ..Leases::default() }
    }

    /// Begins the next segment, whose records are then given to [`Leases::add`].
    pub(super) fn begin(&mut self, Segment { header, records }: &Segment) {
        self.revision = header.after_revision;
        if let Some((previous, _)) = self.place.replace((header.clone(), 0)) {
            self.lacks_marks |= !header.follows(&previous);
            self.lacks_files |= header.sequence != previous.sequence + 1;
            if header.writer != previous.writer {
                self.listed_after = self.revision;
            }
        }
        if !self.is_past {
            for (id, ttl_s) in self.found.drain() {
                self.listed.entry(id).and_modify(|listed| *listed = ttl_s.max(*listed));
                self.former.insert(id, ttl_s);
            }
        }
        for record in records {
            if let Record::LeaseTtl(Lease { id, ttl_s }) = *record
                && (self.unknown.remove(&id).is_some() || !self.is_past)
            {
                self.found.insert(id, ttl_s);
            }
        }
    }

    pub(super) fn add(&mut self, record: &Record) {
        self.place.as_mut().expect("a segment has begun").1 += 1;
        match record {
            Record::Revision(part) => {
                self.revision = part.number - i64::from(part.has_more);
                if self.is_past || part.number <= self.base_revision {
                    return;
                }
                for id in part.changes.iter().map(|change| change.kv.lease) {
                    if id != 0 && !self.listed.contains_key(&id) && !self.found.contains_key(&id) {
                        self.unknown.entry(id).or_insert(part.number);
                        self.former.remove(&id);
                    }
                }
            }
            // What came before the base's revision is older than the base.
            Record::Mark(mark) if self.base_revision <= self.revision => self.add_mark(mark),
            Record::Mark(_) | Record::LeaseTtl(_) => {}
        }
    }

    /// Reads a whole segment.
    pub(super) fn add_all(&mut self, segment: &Segment) {
        self.begin(segment);
        segment.records.iter().for_each(|record| self.add(record));
    }

    fn add_mark(&mut self, Mark { has_all_leases, granted, ended, .. }: &Mark) {
        self.supply(granted.iter().map(|lease| (lease.id, lease.ttl_s)));
        self.lacks_marks &= !has_all_leases;
        // A mark that names no lease may come from a poll that failed to list them.
        let has_list = *has_all_leases || !granted.is_empty() || !ended.is_empty();
        if has_list && !self.lacks_marks && !self.lacks_files {
            self.end_through(self.listed_after);
            for id in ended {
                self.unknown.remove(id);
            }
        }
        self.listed_after = self.revision;
        if self.is_past {
            return;
        }
        if *has_all_leases {
            self.former.extend(std::mem::take(&mut self.listed));
        }
        self.former.extend(ended.iter().filter_map(|id| self.listed.remove_entry(id)));
        for Lease { id, ttl_s } in granted {
            self.found.remove(id);
            self.listed.insert(*id, *ttl_s);
        }
    }

    fn supply(&mut self, ttls: impl Iterator<Item = (i64, i64)>) {
        self.found.extend(ttls.filter(|(id, _)| self.unknown.remove(id).is_some()));
    }

    /// A list from after `revision` lacks the leases that are still unknown.
    fn end_through(&mut self, revision: i64) {
        self.unknown.retain(|_, first| self.lacks_files || revision < *first);
    }

    /// Reads on from the moment, until no lease in `used` is unknown or the timeline ends. A missing
    /// or corrupt file is passed over, because the keys do not need it.
    pub(super) async fn look_ahead(
        &mut self,
        used: &BTreeSet<i64>,
        series: &Series,
        scratch: &Scratch,
    ) -> Result<(), ArchiveError> {
        self.is_past = true;
        self.unknown.retain(|id, _| used.contains(id));
        let Some((first, count)) = self.place.clone() else { return Ok(()) };
        let later = series.sequences.iter().copied().filter(|it| first.sequence <= *it);
        let mut segments = pin!(series.segments(later));
        while !self.unknown.is_empty()
            && let Some(segment) = segments.next().await
        {
            let Ok(segment) = defect_of(segment)? else {
                self.lacks_files = true;
                continue;
            };
            let header = &segment.header;
            if header.timeline() != first.timeline() {
                break;
            } else if header.sequence == first.sequence {
                segment.records.iter().skip(count).for_each(|record| self.add(record));
            } else {
                self.add_all(&segment);
            }
            if let Some(base) = header.base.as_ref().filter(|it| it.sequence == header.sequence) {
                let Ok((_, contents)) = defect_of(series.fetch_base(base, scratch).await)? else {
                    self.lacks_files = true;
                    continue;
                };
                self.supply(contents.leases.into_iter());
                self.end_through(base.revision);
            }
        }
        Ok(())
    }

    /// The number of the segment that is being read.
    pub(super) fn sequence(&self) -> Option<u64> {
        self.place.as_ref().map(|(header, _)| header.sequence)
    }

    /// The IDs of the leases that were last seen before the moment.
    pub(super) fn listed(&self) -> impl Iterator<Item = &i64> {
        self.listed.keys()
    }

    pub(super) fn ttl_of(&self, id: i64) -> Ttl {
        if self.unknown.contains_key(&id) {
            return Ttl::Unknown;
        }
        // If both have the ID, it may have been granted again.
        let ttl_s = self.listed.get(&id).max(self.found.get(&id));
        ttl_s.or_else(|| self.former.get(&id)).map_or(Ttl::Ended, |ttl_s| Ttl::Seconds(*ttl_s))
    }

    pub(super) fn gap(&self) -> Option<Gap> {
        Some(Gap { leases: self.unknown.len(), from_revision: *self.unknown.values().min()? })
    }
}
