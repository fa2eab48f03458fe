//! The deterministic simulator: runs the production server logic with simulated time, network and
//! disks.
//!
//! It has two entry points. [`run::run`] runs a whole cluster with clients and faults drawn from a
//! seed, and then checks the result. [`member::SimMember`] is a single member whose I/O completes
//! at once, for tests that drive it directly. [`model`] is a reference store, and [`check`] has the checkers.

pub mod availability;
pub mod capacity;
pub mod check;
pub mod clients;
pub mod coverage;
mod faults;
pub mod focus;
pub mod member;
pub mod model;
pub mod page_reads;
pub mod plan;
pub mod run;
pub mod standby;
pub mod trace;
pub mod world;

pub use basics::choices as random;
