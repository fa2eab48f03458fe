//! The states of a replica's store. It is either `Open`, or unavailable for one of four reasons:
//! - `Opening`: data that is needed to open it is corrupt or lost, and is being fetched from peers.
//! - `Replaying`: applying a log entry hit a corrupt page. The store goes back to its last
//!   checkpoint, and the later entries are applied again.
//! - `Outage`: it is unusable, and cannot be rebuilt from this member's own files.
//! - `Installing`: a snapshot from another member is being copied over it.
//!
//! ```text
//! Opening ----------------------------> Open    pages found corrupt at startup are repaired
//! Open -----> Replaying --------------> Open    the corrupt page is repaired
//! Open or Replaying -----> Outage               repair fails, or the store differs from its peers'
//! any state -----> Installing --------> Open    a snapshot replaces the store
//! ```
//!
//! If an installed snapshot turns out to have corrupt pages, `Installing` is followed by `Opening`
//! or `Replaying`, not by `Open`.
//!
//! Invariant: the store is read, and new entries are applied to it, only in the state `Open`.

use crate::replica::repair::opening::Opening;
use crate::replica::repair::outage::Outage;
use crate::replica::repair::replay::Replay;
use crate::replica::snapshot::install::Install;

#[derive(Default)]
pub(crate) enum StoreState {
    #[default]
    Open,
    /// The start waits for pages, or for an entire store, from other members.
    Opening(Box<Opening>),
    /// The store goes back to its last checkpoint and applies the same entries again.
    Replaying(Box<Replay>),
    /// Only another member's store can help. The replay records where this one stopped.
    Outage(Box<Outage>, Box<Replay>),
    /// A snapshot is being copied over the store, which was in the given state before.
    Installing(Box<Install>, Box<StoreState>),
}

impl StoreState {
    /// Whether the store is whole and takes entries, from clients or in a replay.
    #[inline]
    pub fn is_advancing(&self) -> bool {
        match self {
            StoreState::Replaying(replay) => replay.is_reopened(),
            state => state.is_open(),
        }
    }

    #[inline]
    pub fn is_open(&self) -> bool {
        matches!(self, StoreState::Open)
    }

    pub fn is_installing(&self) -> bool {
        matches!(self, StoreState::Installing(..))
    }

    /// The start that waits, also while a snapshot for it is being installed.
    #[inline]
    pub fn opening(&self) -> Option<&Opening> {
        match self.before_install() {
            StoreState::Opening(opening) => Some(opening),
            _ => None,
        }
    }

    pub fn opening_mut(&mut self) -> Option<&mut Opening> {
        match self {
            StoreState::Opening(opening) => Some(opening),
            StoreState::Installing(_, before) => before.opening_mut(),
            StoreState::Open | StoreState::Replaying(_) | StoreState::Outage(..) => None,
        }
    }

    /// The outage, which lasts until a snapshot has been installed.
    #[inline]
    pub fn outage(&self) -> Option<&Outage> {
        match self.before_install() {
            StoreState::Outage(outage, _) => Some(outage),
            _ => None,
        }
    }

    /// The position that the store had when it became unavailable.
    #[inline]
    pub fn replay(&self) -> Option<&Replay> {
        match self.before_install() {
            StoreState::Replaying(replay) | StoreState::Outage(_, replay) => Some(replay),
            _ => None,
        }
    }

    /// Whether a snapshot that ends at `index` may replace the store. After an outage it must be
    /// ahead of the store, whose own entries cannot be replayed.
    pub fn accepts_snapshot(&self, index: u64) -> bool {
        match self.before_install() {
            StoreState::Outage(_, replay) => replay.target() < index,
            _ => true,
        }
    }

    pub fn begin_install(&mut self, install: Box<Install>) {
        assert!(!self.is_installing(), "one snapshot is installed at a time");
        *self = StoreState::Installing(install, Box::new(std::mem::take(self)));
    }

    /// Returns to the state before the install.
    pub fn take_install(&mut self) -> Box<Install> {
        let StoreState::Installing(install, before) = std::mem::take(self) else {
            unreachable!("a snapshot is being installed")
        };
        *self = *before;
        install
    }

    #[inline]
    fn before_install(&self) -> &StoreState {
        match self {
            StoreState::Installing(_, before) => before,
            state => state,
        }
    }
}
