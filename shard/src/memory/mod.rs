//! Divides the member's memory budget, by two mechanisms.
//!
//! | File | Job |
//! |---|---|
//! | `clients.rs` | The pools to which clients' connections, calls and responses are *charged* before they take memory |
//! | `pages.rs` | The shares of the keyspaces that own a core. Their uses are *sampled*, and resident pages get the rest. |
//! | `groups.rs` | The part of each Raft group in such a share |
//!
//! Source: docs/design/memory.md.

mod clients;
mod groups;
mod pages;

pub(crate) use clients::{Budgets, ClientPools, OffHeap, Pool, SMALL_CALL_BYTES_MAX};
pub(crate) use groups::{GroupShare, Load};
pub(crate) use pages::PageBudget;
