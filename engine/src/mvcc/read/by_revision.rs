//! Supplies the key versions that are live at a revision, ordered by when they were written: first
//! their sizes, if they are wanted, and then the versions.
//!
//! One scan of the keys gives a [`Sorter`] a copy of each version, which serves both purposes. If the
//! sorter needs a spill file and has none, `passes.rs` supplies the rest, with more scans.
//!
//! Invariant: every version is supplied once for each purpose, in order, even if the spill file fails
//! midway.

use api::KeyValue;

use super::key_scan::{KeyScan, Next};
use super::passes::{Passes, Supply, scan_slice};
use super::spill::sorter::{Sorter, Taking};
use super::spill::{SpillPort, Stop};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Chain, Position, Version};
use crate::page::map::PageError;

/// Computes a version's size from its key-value without the value, and the size of the value.
pub type SizeOf = fn(&KeyValue<'_>, usize) -> u32;

#[derive(Clone, Debug)]
pub(super) struct ByRevision {
    pub(super) revision: i64,
    pub(super) port: SpillPort,
    window_size_bytes_max: usize,
    /// The versions before this position have been supplied.
    from: Position,
    source: Source,
}

#[derive(Clone, Debug)]
enum Source {
    /// `scan` is `None` once the sorter has all versions.
    Sorter {
        sorter: Box<Sorter>,
        scan: Option<KeyScan>,
    },
    Passes(Passes),
}

/// What is known of a version when its turn comes.
enum Payload<'a> {
    /// Its key, and the encoded version.
    Copy(&'a [u8], &'a [u8]),
    /// What a pass of `passes.rs` has kept: only the version's size, or only its key.
    Brief(&'a [u8]),
}

impl ByRevision {
    pub(super) fn new(revision: i64, window_size_bytes_max: usize) -> ByRevision {
        let sorter = Box::new(Sorter::new(window_size_bytes_max));
        ByRevision {
            revision,
            port: SpillPort::default(),
            window_size_bytes_max,
            from: Position::default(),
            source: Source::Sorter { sorter, scan: Some(KeyScan::default()) },
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        match &self.source {
            Source::Sorter { sorter, .. } => sorter.size_bytes() + self.port.size_bytes(),
            Source::Passes(passes) => passes.window_size_bytes(),
        }
    }

    /// A number that changes when a scan advances.
    pub(super) fn place(&self) -> u64 {
        match &self.source {
            Source::Sorter { scan, .. } => scan.as_ref().map_or(0, KeyScan::place),
            Source::Passes(passes) => passes.place(),
        }
    }

    /// Whether the store must be scanned before more versions can be supplied.
    pub(super) fn needs_scan(&self) -> bool {
        match &self.source {
            Source::Sorter { scan, .. } => scan.is_some(),
            Source::Passes(passes) => passes.needs_scan(),
        }
    }

    /// Passes the next few sizes to `sink`. After the last, it goes back to the first version.
    pub(super) fn take_sizes(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
        size_of: SizeOf,
        sink: &mut dyn FnMut(Position, u32),
    ) -> Result<Supply, PageError> {
        let brief = |key: &[u8], version: &Version<'_>, payload: &mut Vec<u8>| {
            payload.extend_from_slice(&measure(key, version, size_of).to_le_bytes());
        };
        let supply = self.take(trees, budget, Taking::Keep, brief, |at, payload| {
            let size_bytes = match payload {
                Payload::Copy(key, version) => measure(key, &Version::decode(version), size_of),
                Payload::Brief(size) => u32::from_le_bytes(size.try_into().expect("it is a size")),
            };
            sink(at, size_bytes);
        })?;
        if supply == Supply::Exhausted {
            self.from = Position::default();
            match &mut self.source {
                Source::Sorter { sorter, .. } => sorter.rewind(),
                Source::Passes(_) => self.begin_passes(),
            }
        }
        Ok(supply)
    }

    /// Passes the next few keys to `sink`, each with its encoded version as the scan saw it, if that
    /// was kept.
    pub(super) fn take_versions(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
        mut sink: impl FnMut(Position, &[u8], Option<&[u8]>),
    ) -> Result<Supply, PageError> {
        let brief = |key: &[u8], _: &Version<'_>, payload: &mut Vec<u8>| payload.extend(key);
        self.take(trees, budget, Taking::Release, brief, |at, payload| match payload {
            Payload::Copy(key, version) => sink(at, key, Some(version)),
            Payload::Brief(key) => sink(at, key, None),
        })
    }

    fn take(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
        taking: Taking,
        brief: impl Fn(&[u8], &Version<'_>, &mut Vec<u8>),
        mut sink: impl FnMut(Position, Payload<'_>),
    ) -> Result<Supply, PageError> {
        let ByRevision { revision, port, from, source, .. } = self;
        let mut sink = |at: Position, payload: Payload<'_>| {
            assert!(*from <= at);
            *from = at.successor();
            sink(at, payload);
        };
        let has_advanced = match source {
            Source::Passes(passes) => {
                return passes.take(trees, budget, brief, |at, it| sink(at, Payload::Brief(it)));
            }
            Source::Sorter { sorter, scan: None } => {
                sorter.take(taking, port, budget, |at, payload| sink(at, split_copy(payload)))
            }
            Source::Sorter { sorter, .. } if sorter.is_full() => {
                sorter.make_space(port, budget).map(|()| true)
            }
            Source::Sorter { sorter, scan } => {
                let mut payload = Vec::new();
                scan_slice(scan, trees, *revision, budget, |key, version, budget| {
                    encode_copy(key, version, &mut payload);
                    sorter.add(version.at, &payload, budget);
                    Ok(if sorter.is_full() { Next::Pause } else { Next::Continue })
                })?;
                Ok(true)
            }
        };
        Ok(match has_advanced {
            Ok(true) => Supply::Ready,
            Ok(false) => Supply::Exhausted,
            Err(Stop::Pending) => Supply::Pending,
            Err(Stop::NoFile) => {
                self.begin_passes();
                Supply::Ready
            }
        })
    }

    fn begin_passes(&mut self) {
        let passes = Passes::new(self.revision, self.from, self.window_size_bytes_max);
        self.source = Source::Passes(passes);
    }
}

/// Replaces `payload` with the version, the key and the size of the key.
fn encode_copy(key: &[u8], version: &Version<'_>, payload: &mut Vec<u8>) {
    Version { chain: Chain::default(), ..*version }.encode(payload);
    payload.extend_from_slice(key);
    payload.extend_from_slice(&(key.len() as u32).to_le_bytes());
}

fn split_copy(payload: &[u8]) -> Payload<'_> {
    let (rest, key_size) = payload.split_last_chunk().expect("a copy ends with its key's size");
    let (version, key) = rest.split_at(rest.len() - u32::from_le_bytes(*key_size) as usize);
    Payload::Copy(key, version)
}

fn measure(key: &[u8], version: &Version<'_>, size_of: SizeOf) -> u32 {
    let content = version.content.expect("a scan visits live versions");
    let kv = KeyValue {
        key,
        value: &[],
        create_revision: content.create,
        mod_revision: version.at.main,
        version: content.version,
        lease: content.lease,
    };
    size_of(&kv, content.value.size_bytes())
}
