//! Fuzzes the decoder of one segment of an archive (docs/format/archive.md).
//!
//! Input: a byte for the format, then the header and the body as fields. The target adds the sizes
//! and the checksums. With format 0, the rest is a raw segment.
//!
//! Invariant: the start of a segment gives the same header as the whole (checked by `read_segment`).

use net::etcd::protobuf::writer;
use tools::archive::fuzz::read_segment;

use crate::golden;
use crate::input::{Input, field};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let format = input.byte();
    if format == 0 {
        return read_segment(input.0.to_vec());
    }
    let (mut header, body) = (input.field().to_vec(), input.field());
    // The body's size and checksum. In protobuf, the last value of a field counts.
    header.push(14 << 3);
    writer::varint(&mut header, body.len() as u64);
    header.push((15 << 3) | 5);
    header.extend(crc32c::crc32c(body).to_le_bytes());
    let numbers = [format.into(), header.len() as u32].map(u32::to_le_bytes);
    let head = [b"corearch", numbers.as_flattened(), &header].concat();
    read_segment([&head[..], &crc32c::crc32c(&head).to_le_bytes(), body].concat())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for format in [1, 2] {
        for path in golden::archive_files(format, "segments") {
            let segment = std::fs::read(path).expect("a readable fixture");
            seeds.extend([
                [vec![format], fields_of(&segment)].concat(),
                [vec![0], segment].concat(),
            ]);
        }
    }
    seeds
}

/// The header and the body of an intact segment, as fields.
pub fn fields_of(segment: &[u8]) -> Vec<u8> {
    let end = 16 + usize::from(u16::from_le_bytes([segment[12], segment[13]]));
    [field(&segment[16..end]), field(&segment[end + 4..])].concat()
}
