//! Watches: tracks the watchers of one key-value store and decides which events each of them
//! receives. [`registry`] is the entry point.
//!
//! A *synced* watcher receives each revision from the *feed*, as soon as it has been applied. An
//! *unsynced* watcher reads history in a *pass* that it shares with others, until it has caught up.
//!
//! Events are delivered only while the watcher's client stream has *credit*, that is, capacity to
//! queue them. A watcher without credit becomes unsynced and later reads the missed events from
//! history, so this module buffers no events for a slow client.
//!
//! Invariant: every loop over watchers spends [`effort`], and pauses when that has run out.
//!
//! Source: docs/design/watches.md, and etcd's `server/storage/mvcc/watchable_store.go`.

mod catch_up;
pub mod effort;
mod fan_out;
mod feed;
pub mod history;
mod index;
mod intervals;
mod owners;
mod pass;
pub mod prev_kv;
pub mod registry;
pub mod slice;
mod table;
pub mod watcher;
