//! Scripted tests of one simulated member, whose I/O completes at once.

mod one_member;
mod probes;
mod unread;
mod watches;
