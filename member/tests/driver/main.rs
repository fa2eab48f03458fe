//! Tests the I/O drivers, which run the event loop for the server's state machine: how they carry
//! out its I/O requests (effects), and which events (inputs) they report back.
//!
//! Every test runs on both the portable and the io_uring driver, with a scripted `Program` in place
//! of the state machine, real sockets and real files.

#![allow(clippy::unwrap_used, reason = "a step of a test that fails ends it")]

/// Declares one test per driver for each listed function.
macro_rules! on_both_drivers {
    ($($case:ident)*) => {
        mod on_portable {
            use crate::running::Driver;
            $(#[test] fn $case() { super::$case(Driver::Portable) })*
        }
        mod on_uring {
            use crate::running::{Driver, is_uring_refused};
            $(#[test] fn $case() { if !is_uring_refused() { super::$case(Driver::Uring) } })*
        }
    };
}

mod dials;
mod hosted;
mod messages;
mod overload;
mod page_reads;
mod pages;
mod running;
#[path = "../../../tests/kit/skip.rs"]
mod skip;
mod sockets;
mod wal;
