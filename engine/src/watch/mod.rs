//! Watches: tracks the watchers of one key-value store and decides which events each of them
//! receives.
//!
//! A watcher is in one of two states. A *synced* watcher receives each revision as soon as it has
//! been applied ([`registry`]). An *unsynced* watcher reads history until it has caught up
//! ([`catch_up`]).
//!
//! Events are delivered only while the watcher's client stream has *credit*, that is, capacity to
//! queue them. A watcher without credit becomes unsynced and later reads the missed events from
//! history, so this module buffers no events for a slow client.
//!
//! Source: etcd's `server/storage/mvcc/watchable_store.go`.

pub mod catch_up;
mod index;
mod intervals;
pub mod prev_kv;
pub mod registry;
pub mod watcher;
