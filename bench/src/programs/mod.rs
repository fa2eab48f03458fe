//! The commands that print their results as lines or a table. Each module holds a command's options and
//! its `run` function.

pub mod follow;
pub mod keyspaces;
pub mod load;
pub mod round_trips;
pub mod scale;
pub mod step;
pub mod stream;
pub mod usage;
