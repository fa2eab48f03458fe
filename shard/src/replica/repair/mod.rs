//! Repairs a member's lost or corrupt log entries and store pages with copies from other members.
//!
//! | problem | module |
//! |---|---|
//! | the WAL lacks entries at startup | `log` fetches them; `entry_server` serves them on the peer |
//! | work cannot use a page | `page_error` lets it wait, or refuses it |
//! | a page is corrupt | `pages` rewrites it from memory, or from a member that has the same page |
//! | a corrupt page has not been read yet | `scrub` finds it by reading all pages, after startup and then continuously |
//! | applying a log entry hits a corrupt page | `replay` resets the store to its last durable state and applies the entries again |
//! | a page needed at startup is corrupt | `opening` delays startup until it is repaired |
//! | no member has the lost entries or pages any more | `reseed` replaces this member's store with a peer's snapshot |
//! | a page cannot be repaired | `alarm` raises a CORRUPT alarm for this member alone |
//! | the store differs from the majority's, or the log cannot be applied | `outage` replaces the store with a peer's, or stops serving |
//! | the data directory was restored from an older copy | `rollback` keeps the member from voting until it has caught up |
//!
//! Invariant: a member never serves requests or votes on the basis of data that it cannot verify.
//!
//! Source: docs/design/repair.md.

pub(super) mod alarm;
pub(super) mod entry_server;
pub(super) mod log;
pub(super) mod opening;
pub(super) mod outage;
mod page_error;
pub(super) mod pages;
pub(super) mod replay;
pub(super) mod reseed;
pub(super) mod rollback;
pub(super) mod scrub;
