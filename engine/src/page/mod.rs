//! The page store: fixed-size copy-on-write pages, with their layout, checksums and allocation.
//! [`crate::tree`] builds B+trees from these pages.
//!
//! A [`store::Store`] reads durable pages through a [`map::PageMap`], and keeps modified pages in
//! memory until a *checkpoint* has made them durable. The period from one checkpoint to the next is
//! an *interval*. Data too large for one page is stored in contiguous overflow pages, called a
//! *run*.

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
