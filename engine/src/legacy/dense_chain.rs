//! Links the versions of a key in a store from before sparse jumps, in which every version is in the
//! skew-binary list. `mvcc/chain.rs` reads both kinds of chain, and writes the newer kind.

use api::VersionLayout;

use crate::limits::CHAIN_JUMP_DEPTH_MIN;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Chain, Link, Version};
use crate::page::map::PageError;

impl Trees {
    /// The chain fields in groups without sparse jumps. A version jumps to its predecessor or, if
    /// the two spans before the predecessor are equally long, over both.
    pub(crate) fn dense_chain_after(&self, replaced: &Version<'_>) -> Result<Chain, PageError> {
        assert!(self.version_layout < VersionLayout::SparseJumps);
        let before = replaced.chain;
        let depth = before.depth + 1;
        if depth < CHAIN_JUMP_DEPTH_MIN {
            return Ok(Chain { depth, jump: None, next_jump: None });
        }
        if let Some(far) = before.equal_spans() {
            let compacted = far.at.main < self.first_event_revision();
            let next_jump = if compacted { None } else { self.record(far.at)?.jump };
            return Ok(Chain { depth, jump: Some(far), next_jump });
        }
        let jump = Some(Link { at: replaced.at, depth: before.depth });
        Ok(Chain { depth, jump, next_jump: before.jump })
    }
}
