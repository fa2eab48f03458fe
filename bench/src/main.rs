//! `corestone-bench`: benchmarks corestone against etcd.

fn main() {}
