//! What a member does about what its disk lost: entries, pages, or all of them.
//!
//! | lost | room |
//! |---|---|
//! | entries of the log, at its start | [`mending`]: asked of the others before it votes or answers; [`telling`]: what it tells them |
//! | a page, while it runs | [`page_repair`]: fetched from a member that has the same one |
//! | a page that nobody needs yet | [`scrub`]: found by reading all of them after a start |
//! | a page that an entry needed | [`rewind`]: back to the checkpoint, and on from there |
//! | the pages a start needs | [`opening`]: waits for them |
//! | what nobody has any more | [`start_over`]: another member's state instead of the own |
//! | a page that cannot be repaired | [`alarm`]: the member's own CORRUPT alarm |
//! | a store that diverged, or that the log cannot be applied to | [`outage`]: re-seeded, or halted |
//!
//! Invariant: what cannot be proven to be what it was is never served and never voted with.
//! Source: replication.md, Damage.

pub(crate) mod alarm;
pub(crate) mod entry_server;
pub(crate) mod log;
pub(crate) mod opening;
pub(crate) mod outage;
pub(crate) mod pages;
pub(crate) mod replay;
pub(crate) mod reseed;
pub(crate) mod rollback;
pub(crate) mod scrub;
