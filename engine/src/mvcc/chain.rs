//! Links the versions of a key into a chain, so that a read at an old revision finds its version
//! quickly.
//!
//! The store's history records each change of a key together with the version that it replaced, so
//! a read can step back one change at a time. A version can also hold a *jump*, a pointer to an
//! older change. Jumps form a skew-binary list, so going back n changes takes O(log n) lookups.
//! New groups put only every eighth version in that list. Linking every version would make every
//! second put read a cold page of history.
//!
//! Invariants:
//! - A jump leads to an older change of the same key.
//! - A read follows only jumps to changes that are newer than the state being read. It therefore
//!   never reaches a removed change.
//! - Jumps affect only the speed of a read, never its result.
//!
//! Source: `docs/format/versions.md`; Myers, An applicative random-access stack (1983).

use api::VersionLayout;

use super::trees::Trees;
use super::version::{Chain, Link, Position, Version};
use crate::limits::{CHAIN_DEPTH_MAX, CHAIN_STRIDE};
use crate::page::map::PageError;

impl Trees {
    /// Walks back from `newest` to the last version at or before `last`. Returns `None` if the key
    /// was not live then. `last` must be in an intact revision, so every event on the way
    /// still exists.
    #[inline(always)]
    pub(crate) fn version_up_to<'s>(
        &'s self,
        newest: Version<'s>,
        last: Position,
    ) -> Result<Option<Version<'s>>, PageError> {
        assert!(self.is_intact(last.main));
        let (mut version, mut jump) = (newest, None);
        while last < version.at {
            let links = [jump, version.chain.jump, version.chain.next_jump].into_iter().flatten();
            let usable = links.filter(|link| last < link.at);
            let at = usable.fold(version.at, |farthest, link| farthest.min(link.at));
            let record = self.record(at)?;
            let Some(replaced) = record.undo else { return Ok(None) };
            assert!(replaced.at < at);
            (version, jump) = (replaced, record.jump);
        }
        Ok(Some(version).filter(|version| !version.is_tombstone()))
    }

    /// The chain fields of a new version that replaces `replaced`.
    #[inline]
    pub(super) fn chain_after(&self, replaced: Option<&Version<'_>>) -> Result<Chain, PageError> {
        let Some(replaced) = replaced.filter(|version| self.continues_chain(version)) else {
            return Ok(Chain::default());
        };
        if self.version_layout < VersionLayout::SparseJumps {
            return self.dense_chain_after(replaced);
        }
        let depth = replaced.chain.depth + 1;
        let jump = match last_anchor(replaced) {
            Some(anchor) if is_anchor(depth) => self.jump_of_anchor_after(anchor)?,
            anchor => anchor,
        };
        assert!(jump.is_none_or(|link| is_anchor(link.depth) && link.depth < depth));
        Ok(Chain { depth, jump, next_jump: None })
    }

    /// The jump to store in a version's event. The event of a version between two anchors needs none,
    /// because its undo record already leads to the last anchor.
    #[inline]
    pub(super) fn jump_of_event(&self, chain: &Chain) -> Option<Link> {
        chain
            .jump
            .filter(|_| self.version_layout < VersionLayout::SparseJumps || is_anchor(chain.depth))
    }

    /// Reads the history that computing the jump of a key's next anchor will read. It does so even if
    /// the next change is no anchor, because several changes of the key may be in flight. Returns the
    /// work units spent.
    pub(super) fn preflight_chain(&self, newest: &Version<'_>) -> Result<u32, PageError> {
        if self.version_layout < VersionLayout::SparseJumps {
            let far =
                newest.chain.next_jump.filter(|far| self.first_event_revision() <= far.at.main);
            return far.map_or(Ok(0), |far| self.record(far.at).map(|_| 1));
        }
        last_anchor(newest).map_or(Ok(0), |anchor| self.jump_of_anchor_after(anchor).map(|_| 1))
    }

    /// Reads the history that any number of changes of a key will read. The jumps of all later anchors
    /// lead only along the path of jumps from the last one.
    pub(crate) fn preflight_all_jumps(&self, key: &[u8]) -> Result<(), PageError> {
        if self.version_layout < VersionLayout::SparseJumps {
            return Ok(());
        }
        let newest = self.keys.get(&self.store, key)?.map(Version::decode);
        let mut jump = newest.as_ref().and_then(last_anchor);
        while let Some(link) = jump.filter(|link| self.first_event_revision() <= link.at.main) {
            jump = self.record(link.at)?.jump;
        }
        Ok(())
    }

    /// Whether the next version continues this version's chain. A chain ends when it is compacted
    /// or reaches `CHAIN_DEPTH_MAX`; undo records still lead back across that point.
    #[inline]
    fn continues_chain(&self, version: &Version<'_>) -> bool {
        self.first_event_revision() <= version.at.main && version.chain.depth < CHAIN_DEPTH_MAX
    }

    /// The jump target of the anchor after `anchor`: either `anchor` itself, or the start of the two
    /// spans before it. For example, the anchors at depths 32 and 40 each jump back by 8, so the one
    /// at 48 jumps over both spans, to 24. The search stops at a compacted event, since no read goes
    /// further.
    #[inline(never)]
    fn jump_of_anchor_after(&self, anchor: Link) -> Result<Option<Link>, PageError> {
        assert!(is_anchor(anchor.depth));
        let depth = CHAIN_STRIDE * skew_binary_jump(anchor.depth / CHAIN_STRIDE + 1);
        let mut jump = (0 < depth).then_some(anchor);
        while let Some(link) = jump
            && depth < link.depth
            && self.first_event_revision() <= link.at.main
        {
            jump = self.record(link.at)?.jump;
            assert!(jump.is_none_or(|next| next.depth < link.depth));
        }
        Ok(jump)
    }
}

/// Only every `CHAIN_STRIDE`th version, called an *anchor*, is in the skew-binary list. The
/// versions in between jump to the last anchor. Computing an anchor's jump may read history pages,
/// which are rarely in the cache, but most changes need no such read. In stores created before
/// `VersionLayout::SparseJumps`, every version is in the list.
///
/// The first version of a chain is not an anchor, so keys that rarely change carry no jumps.
fn is_anchor(depth: u32) -> bool {
    0 < depth && depth.is_multiple_of(CHAIN_STRIDE)
}

/// The newest anchor at or before a version.
fn last_anchor(version: &Version<'_>) -> Option<Link> {
    let Chain { depth, jump, next_jump } = version.chain;
    assert!(next_jump.is_none());
    if is_anchor(depth) { Some(Link { at: version.at, depth }) } else { jump }
}

/// The jump target of element `number` in a skew-binary list. Write `number` greedily as a sum of
/// terms 2^k - 1; the jump goes back by the last term.
///
/// For example, 5 = 3 + 1 + 1 jumps to 4, and 6 = 3 + 3 jumps to 3.
fn skew_binary_jump(number: u32) -> u32 {
    assert!(0 < number);
    let mut rest = number;
    while !(rest + 1).is_power_of_two() {
        rest -= (1 << rest.ilog2()) - 1;
    }
    number - rest
}

#[cfg(test)]
#[path = "chain_test.rs"]
mod tests;
