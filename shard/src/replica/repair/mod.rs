//! Repairs what a member's disk has lost, from the other members.
//!
//! | problem | module |
//! |---|---|
//! | the WAL lacks entries at a start | `log` fetches them; `entry_server` is the other side |
//! | a page is corrupt | `pages` fetches it from a member that has the same page |
//! | a page is corrupt and not needed yet | `scrub` finds it by reading all pages after a start |
//! | an entry hit a corrupt page | `replay` goes back to the checkpoint and applies the entries again |
//! | a page that the start needs is corrupt | `opening` waits for it |
//! | no member has the lost entries or pages any more | `reseed` continues from a snapshot |
//! | a page cannot be repaired | `alarm` raises this member's own CORRUPT alarm |
//! | the store has diverged, or the log cannot be applied | `outage` re-seeds it, or halts |
//! | the data directory was put back from a copy | `rollback` stops voting until it has caught up |
//!
//! Invariant: data that cannot be verified is never served, and never the basis of a vote.
//!
//! Source: docs/design/repair.md.

pub(super) mod alarm;
pub(super) mod entry_server;
pub(super) mod log;
pub(super) mod opening;
pub(super) mod outage;
pub(super) mod pages;
pub(super) mod replay;
pub(super) mod reseed;
pub(super) mod rollback;
pub(super) mod scrub;
