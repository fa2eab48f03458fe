//! Why a shard refuses to start, and what the operator can do about it.

use std::fmt;

use engine::engine::OpenError;
use engine::page::map::Corruption;
use engine::page::meta::MetaCorrupt;
use engine::wal::position::WalPosition;
use engine::wal::recovered::RecoverError;

use crate::replica::repair::alarm::SALVAGE_REMEDY;

/// Why a shard cannot start. Nothing was changed.
#[derive(Clone, Debug)]
pub enum StartError {
    /// The WAL cannot be read at all.
    Wal(RecoverError),
    /// The WAL lost entries that were synced.
    WalCorrupt {
        /// First index of the first hole.
        first_index: u64,
        /// Last index of it.
        last_index: u64,
    },
    /// A WAL segment is shorter than it was made: something cut it.
    WalSegmentTruncated {
        /// Which one.
        segment: u64,
        /// Its size now.
        size_bytes: u64,
    },
    /// The disk cannot read a block of the WAL that the start needs.
    WalUnreadable(WalPosition),
    /// The disk cannot read this meta page, and the other one does not do.
    MetaUnreadable(u64),
    /// The WAL lost a frame that may have held this group's vote.
    HardStateLost,
    /// The WAL begins after the checkpoint ends.
    WalGap {
        /// Applied index of the checkpoint.
        checkpoint_index: u64,
        /// First index in the WAL.
        first_index: u64,
    },
    /// An entry of a kind that this version does not know.
    UnknownEntry {
        /// Its index.
        index: u64,
    },
    /// Both meta pages are broken.
    Meta(MetaCorrupt),
    /// The pages of the checkpoint are gone: the page file has no valid meta page, and the log
    /// does not begin at its first entry.
    PagesLost,
    /// A page that every start reads is broken, or written by another version.
    Pages(OpenError),
    /// A page with the members of the group is broken.
    Members(Corruption),
    /// A state that was received is not in its place, and not in the side file any more.
    InstallLost {
        /// The last entry it holds.
        index: u64,
    },
    /// What was found contradicts itself.
    Raft(String),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Cause(self).fmt(f)?;
        if self.is_corruption() {
            write!(
                f,
                ". If other members still serve, remove this member from the cluster and add it again \
                 with an empty data directory. Otherwise, {SALVAGE_REMEDY}"
            )?;
        }
        Ok(())
    }
}

impl StartError {
    /// The error without its remedy.
    pub(crate) fn cause(&self) -> String {
        Cause(self).to_string()
    }

    /// False for files that are intact, but were written by a newer version.
    pub(crate) fn is_corruption(&self) -> bool {
        !matches!(
            self,
            StartError::UnknownEntry { .. }
                | StartError::Pages(OpenError::State)
                | StartError::Wal(RecoverError::OtherVersion(_))
        )
    }
}

struct Cause<'a>(&'a StartError);

impl fmt::Display for Cause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            StartError::WalUnreadable(at) => write!(
                f,
                "the disk reports a read error in WAL segment {} at offset {}",
                at.segment().0,
                at.offset_bytes()
            ),
            StartError::MetaUnreadable(page) => {
                write!(f, "the disk reports a read error in meta page {page} of the page file")
            }
            StartError::Wal(error) => write!(f, "the WAL cannot be recovered: {error}"),
            StartError::WalCorrupt { first_index, last_index } => write!(
                f,
                "the WAL is damaged: entries {first_index} to {last_index} were synced, and their \
                 frames are corrupt or missing"
            ),
            StartError::WalSegmentTruncated { segment, size_bytes } => {
                write!(f, "WAL segment {segment} is cut: {size_bytes} bytes are no segment's size")
            }
            StartError::HardStateLost => write!(
                f,
                "the WAL is damaged: a synced frame is lost with all that says what was in it"
            ),
            StartError::WalGap { checkpoint_index, first_index } => write!(
                f,
                "the WAL begins at entry {first_index}, the checkpoint ends at {checkpoint_index}: \
                 WAL segments are missing"
            ),
            StartError::UnknownEntry { index } => {
                write!(f, "entry {index} was written by a newer version")
            }
            StartError::Meta(broken) => write!(f, "the page file is damaged: {broken}"),
            StartError::PagesLost => write!(
                f,
                "the page file holds no checkpoint, but the WAL was already trimmed behind one: \
                 the page file was lost or replaced"
            ),
            StartError::Pages(error @ OpenError::State) => {
                write!(f, "the page file cannot be read: {error}")
            }
            StartError::Pages(error) => write!(f, "the page file is damaged: {error}"),
            StartError::Members(error) => write!(f, "the page file is damaged: {error}"),
            StartError::InstallLost { index } => write!(
                f,
                "the state received up to entry {index} was not copied into the page file yet, and \
                 its side file is lost or damaged"
            ),
            StartError::Raft(error) => write!(f, "the log contradicts itself: {error}"),
        }
    }
}

impl std::error::Error for StartError {}
