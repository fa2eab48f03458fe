//! The single-purpose benchmark programs. Each module holds a program's command line and its `run`
//! function, which both its own binary and `corestone-bench` call.

pub mod load;
