//! Microbenchmarks of the CPU work on a put's path. Run them with `cargo bench -p corestone-bench`.
//!
//! Each one measures a single module on heap memory, without an I/O driver or any system call.

mod storage;
mod wire;

use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};

fn configured() -> Criterion {
    Criterion::default()
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2))
        .sample_size(20)
}

criterion_group! {
    name = micro;
    config = configured();
    targets = storage::puts, storage::gets, storage::history, storage::seal, wire::http2, wire::binary
}
criterion_main!(micro);

/// The key and value sizes of all benchmarks.
const KEY_SIZE_BYTES: usize = 16;
const VALUE_SIZE_BYTES: usize = 256;
