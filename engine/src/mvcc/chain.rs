//! The chain of a key's versions: how a new one is linked in, and how a read goes back over it.
//!
//! Undo records lead back one change at a time. Jumps form a skew-binary list above them, so that n changes
//! are gone back in O(log n) steps. Only *anchors*, every [`CHAIN_STRIDE`]th version, are in that list; a
//! version between two jumps to the last one. So most changes read nothing of history, which is cold.
//! In groups from before [`Form::SparseJumps`] every version is in the list.
//! Invariants: a jump leads to an older event of the same key; it is followed only while that is newer than
//! what is looked for, so never to what was compacted; no answer depends on which jumps there are.
//! Source: `docs/format/versions.md`; Myers, An applicative random-access stack (1983).

use api::VersionLayout;

use super::trees::Trees;
use super::version::{Chain, Link, Position, Version};
use crate::limits::{CHAIN_DEPTH_MAX, CHAIN_JUMP_DEPTH_MIN, CHAIN_STRIDE};
use crate::page::map::{Corruption, PageMap};

impl<M: PageMap> Trees<M> {
    /// The last version up to a position, starting from a newer one; `None` if the key was not live
    /// then. The position is not before the compact revision, so every event stepped on is still
    /// there: it is newer.
    pub(super) fn version_up_to<'s>(
        &'s self,
        newest: Version<'s>,
        last: Position,
    ) -> Result<Option<Version<'s>>, Corruption> {
        assert!(self.compact_revision <= last.main);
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

    /// The place of a new version behind `replaced`.
    #[inline]
    pub(super) fn chain_after(&self, replaced: Option<&Version<'_>>) -> Result<Chain, Corruption> {
        let Some(replaced) = replaced.filter(|version| self.continues_chain(version)) else {
            return Ok(Chain::default());
        };
        if self.form < VersionLayout::SparseJumps {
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

    /// The jump that a version's event repeats. Between anchors its undo record says as much.
    #[inline]
    pub(super) fn jump_of_event(&self, chain: &Chain) -> Option<Link> {
        chain.jump.filter(|_| self.form < VersionLayout::SparseJumps || is_anchor(chain.depth))
    }

    /// Reads what the next changes of a key will read of history, up to its next anchor: several may be on
    /// their way. Answers the units of work that it took.
    pub(super) fn preflight_chain(&self, newest: &Version<'_>) -> Result<u32, Corruption> {
        if self.form < VersionLayout::SparseJumps {
            let far = newest.chain.next_jump.filter(|far| self.compact_revision <= far.at.main);
            return far.map_or(Ok(0), |far| self.record(far.at).map(|_| 1));
        }
        last_anchor(newest).map_or(Ok(0), |anchor| self.jump_of_anchor_after(anchor).map(|_| 1))
    }

    /// Whether a version's chain goes on behind it. That of a key which is never at rest when compaction
    /// passes has to end some time too: undo records lead on from the next one.
    #[inline]
    fn continues_chain(&self, version: &Version<'_>) -> bool {
        self.compact_revision <= version.at.main && version.chain.depth < CHAIN_DEPTH_MAX
    }

    /// Where the anchor after this one jumps: here, or over the two stretches behind it. What was compacted
    /// ends the way, since no read goes there.
    #[inline(never)]
    fn jump_of_anchor_after(&self, anchor: Link) -> Result<Option<Link>, Corruption> {
        assert!(is_anchor(anchor.depth));
        let depth = CHAIN_STRIDE * skew_binary_jump(anchor.depth / CHAIN_STRIDE + 1);
        let mut jump = (0 < depth).then_some(anchor);
        while let Some(link) = jump
            && depth < link.depth
            && self.compact_revision <= link.at.main
        {
            jump = self.record(link.at)?.jump;
            assert!(jump.is_none_or(|next| next.depth < link.depth));
        }
        Ok(jump)
    }

    /// Where every version is in the list: it jumps either to the one before it, or, when the two stretches
    /// behind that one are equally long, over both of them.
    fn dense_chain_after(&self, replaced: &Version<'_>) -> Result<Chain, Corruption> {
        assert!(self.form < VersionLayout::SparseJumps);
        let before = replaced.chain;
        let depth = before.depth + 1;
        if depth < CHAIN_JUMP_DEPTH_MIN {
            return Ok(Chain { depth, jump: None, next_jump: None });
        }
        if let Some(far) = before.equal_spans() {
            let compacted = far.at.main < self.compact_revision;
            let next_jump = if compacted { None } else { self.record(far.at)?.jump };
            return Ok(Chain { depth, jump: Some(far), next_jump });
        }
        let jump = Some(Link { at: replaced.at, depth: before.depth });
        Ok(Chain { depth, jump, next_jump: before.jump })
    }
}

/// A chain's first version is none: keys that seldom change carry no jumps.
fn is_anchor(depth: u32) -> bool {
    0 < depth && depth.is_multiple_of(CHAIN_STRIDE)
}

/// The newest anchor up to a version.
fn last_anchor(version: &Version<'_>) -> Option<Link> {
    let Chain { depth, jump, next_jump } = version.chain;
    assert!(next_jump.is_none());
    if is_anchor(depth) { Some(Link { at: version.at, depth }) } else { jump }
}

/// Where element `number` of a skew-binary list jumps: back by the last term of its sum of numbers 2^k - 1,
/// each as large as can be.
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
