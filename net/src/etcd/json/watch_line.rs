//! Converts a watch response to JSON once, for all watches that get the same events.

use super::response::{write_number, write_stream_response};
use crate::etcd::method::Method;
use crate::etcd::protobuf::reader::Malformed;

/// The line of JSON for a `WatchResponse`, without a watch ID.
#[derive(Debug)]
pub struct WatchLine {
    bytes: Vec<u8>,
    /// The watch ID goes here, after the header.
    header_end: usize,
}

impl WatchLine {
    /// Converts a response that has a header and no watch ID.
    ///
    /// # Errors
    /// `message` is not a valid `WatchResponse`.
    pub fn new(message: &[u8]) -> Result<WatchLine, Malformed> {
        let mut bytes = Vec::with_capacity(2 * message.len());
        write_stream_response(&mut bytes, Method::Watch, message)?;
        // The header is the first field, and holds only numbers.
        let brace = bytes.iter().position(|byte| *byte == b'}').expect("an object has an end");
        Ok(WatchLine { bytes, header_end: brace + 1 })
    }

    /// The line for one watch. It is written to `scratch` if it needs an ID.
    pub fn for_watch<'a>(&'a self, watch_id: i64, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        if watch_id == 0 {
            return &self.bytes;
        }
        let (header, events) = self.bytes.split_at(self.header_end);
        scratch.clear();
        scratch.extend_from_slice(header);
        scratch.extend_from_slice(b",\"watch_id\":\"");
        write_number(scratch, watch_id);
        scratch.push(b'"');
        scratch.extend_from_slice(events);
        scratch
    }
}

#[cfg(test)]
mod tests {
    use api::{Event, EventType, KeyValue};

    use super::*;
    use crate::etcd::decode::WatchFilters;
    use crate::etcd::encode::{Header, encode_fragment_flag, encode_watch_events};

    #[test]
    fn a_shared_line_equals_the_conversion_of_each_watchs_own_response() {
        let kv = KeyValue { key: b"}", value: b"new", mod_revision: 5, ..KeyValue::default() };
        let events = [Event { event_type: EventType::Put, kv, prev_kv: Some(kv) }; 2];
        for (revision, is_fragment) in [(0, false), (5, false), (5, true)] {
            let encode = |watch_id| {
                let (mut message, header) = (Vec::new(), Header { revision, ..Header::default() });
                let filters = WatchFilters::default();
                encode_watch_events(&mut message, &header, watch_id, filters, true, events);
                if is_fragment {
                    encode_fragment_flag(&mut message);
                }
                message
            };
            let (line, mut scratch) = (WatchLine::new(&encode(0)).unwrap(), Vec::new());
            for watch_id in [i64::MAX, 0, 1, -7] {
                let mut wanted = Vec::new();
                write_stream_response(&mut wanted, Method::Watch, &encode(watch_id)).unwrap();
                assert_eq!(line.for_watch(watch_id, &mut scratch), wanted, "{watch_id}");
            }
        }
    }
}
