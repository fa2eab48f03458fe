//! Sizes the buffer into which a connection encodes its next responses.

/// Encoders reserve more than they finally use. Without this spare capacity, the last response in
/// each buffer would cause a reallocation.
const OUTPUT_SPARE_BYTES: usize = 128;

/// Bounds the buffer that an idle connection keeps.
const OUTPUT_CAPACITY_BYTES_MAX: usize = 4 << 10;

/// Allocates the next output buffer. It will probably be as long as `output`, so this avoids
/// growing it repeatedly.
pub(super) fn next_output_buffer(output: &[u8]) -> Vec<u8> {
    Vec::with_capacity((output.len() + OUTPUT_SPARE_BYTES).min(OUTPUT_CAPACITY_BYTES_MAX))
}
