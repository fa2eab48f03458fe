//! The page store: fixed-size copy-on-write pages, with their layout, checksums, allocation and
//! checkpoints.
//!
//! Changes are grouped into checkpoint *intervals*, each of which ends with one checkpoint. A
//! [`store::Store`] reads durable pages through a [`map::PageMap`], and keeps modified pages in
//! memory until their checkpoint is durable. Data too large for a page goes to an overflow *run* of
//! contiguous pages. [`crate::tree`] builds B+trees from these pages.

mod arena;
pub(crate) mod cache;
pub(crate) mod cells;
pub mod check;
pub mod checkpoint;
mod finish;
mod freelist;
#[cfg(test)]
mod freelist_test;
pub mod heap;
pub mod layout;
pub mod limits;
pub mod map;
pub mod meta;
pub mod node;
pub mod store;
mod table;
mod verified;
