//! Watches: tracks the watchers of one key-value store and decides which events each of them
//! receives.
//!
//! A watcher is in one of two states. A *synced* watcher receives each revision as soon as it has
//! been applied ([`registry`]). An *unsynced* watcher reads history until it has caught up
//! ([`catch_up`]). A delivery counts only if the watcher's client stream has *credit*, that is,
//! capacity to queue it. Without credit the watcher becomes unsynced, so no events are ever
//! buffered for a slow client.
//!
//! Source: etcd's `server/storage/mvcc/watchable_store.go`.

pub mod catch_up;
mod index;
mod intervals;
pub mod registry;
pub mod watcher;
