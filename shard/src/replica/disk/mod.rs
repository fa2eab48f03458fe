//! Measures the disk, and decides what follows from its speed and its space.

pub(super) mod due;
pub(super) mod long_interval;
pub(super) mod monitor;
pub(super) mod queue;
