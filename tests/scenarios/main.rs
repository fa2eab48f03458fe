//! Scripted tests of one simulated member, whose I/O completes at once.

#![allow(clippy::unwrap_used)]

mod one_member;
mod probes;
mod unread;
mod watches;
