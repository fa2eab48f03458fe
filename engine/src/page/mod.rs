//! The page store: fixed-size copy-on-write pages, with their layout, checksums and allocation.
//! [`crate::tree`] builds B+trees from these pages.
//!
//! A [`store::Store`] keeps modified pages in memory until a *checkpoint* has made them durable. It
//! reads durable pages through a [`pager::Pager`], which knows which pages of the [`map::PageMap`]
//! are in memory. The period from one checkpoint to the next is an *interval*. Data too large for
//! one page is stored in contiguous overflow pages, called a *run*.

mod arena;
pub(crate) mod cache;
pub(crate) mod cells;
pub mod check;
pub mod checkpoint;
pub mod cold_start;
mod early;
pub mod fetches;
mod freelist;
mod freelist_pages;
#[cfg(test)]
mod freelist_test;
pub mod heap;
pub mod holds;
pub mod layout;
pub mod limits;
pub mod map;
pub mod meta;
pub mod node;
pub mod open_runs;
mod page_set;
pub mod pager;
mod pending;
mod residency;
pub(crate) mod scrub;
mod seal;
pub mod store;
pub mod survey;
mod table;
mod unwritten;
mod verified;

pub(crate) use freelist_pages::request_freelist;
