//! The client's side of HTTP/2 without I/O. It sends as much as flow control allows, and costs far less
//! than an unoptimised `h2`.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const FRAME_BYTES_MAX: i64 = 16_384;
const DEFAULT_WINDOW: i64 = 65_535;

pub struct Http2 {
    window: i64,
    initial_window: i64,
    next_id: u32,
    /// The streams that may send more.
    streams: BTreeMap<u32, Stream>,
}

#[derive(Default)]
struct Stream {
    /// The stream's window less the initial one.
    credit: i64,
    unsent: Bytes,
    is_last: bool,
}

impl Http2 {
    /// A client that does not read gives its streams no window.
    pub fn new(is_reading: bool, output: &mut Vec<u8>) -> Http2 {
        output.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        let window = (u32::from(is_reading) << 30).to_be_bytes();
        push(output, SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &window].concat());
        push(output, WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
        let (window, streams) = (DEFAULT_WINDOW, BTreeMap::new());
        Http2 { window, initial_window: window, next_id: 1, streams }
    }

    /// Encodes headers whose names and values are shorter than 127 bytes.
    pub fn header_block(headers: &[(&str, &str)]) -> Vec<u8> {
        let literal = |(name, value): &(&str, &str)| {
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()]
                .concat()
        };
        headers.iter().flat_map(literal).collect()
    }

    pub fn open(&mut self, header_block: &[u8], output: &mut Vec<u8>) {
        push(output, HEADERS, END_HEADERS, self.next_id, header_block);
        self.streams.insert(self.next_id, Stream::default());
        self.next_id += 2;
    }

    pub fn has_stream(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Sets what the newest stream sends next.
    pub fn send(&mut self, data: Vec<u8>, is_last: bool) {
        let stream = self.streams.values_mut().next_back().unwrap();
        (stream.unsent, stream.is_last) = (data.into(), is_last);
    }

    pub fn has_unsent(&self) -> bool {
        self.streams.values().any(|stream| !stream.unsent.is_empty())
    }

    pub fn transmit(&mut self, output: &mut Vec<u8>) {
        self.streams.retain(|&id, stream| {
            loop {
                let window = self.window.min(self.initial_window + stream.credit);
                let size = window.min(FRAME_BYTES_MAX).min(stream.unsent.len() as i64);
                if size <= 0 {
                    return true;
                }
                let data = stream.unsent.split_to(size as usize);
                (self.window, stream.credit) = (self.window - size, stream.credit - size);
                let is_over = stream.unsent.is_empty() && stream.is_last;
                push(output, DATA, if is_over { END_STREAM } else { 0 }, id, &data);
                if stream.unsent.is_empty() {
                    // Frees the buffer.
                    stream.unsent = Bytes::new();
                    return !is_over;
                }
            }
        });
    }

    /// Handles and removes the complete frames of `input`.
    pub fn receive(&mut self, input: &mut Vec<u8>, output: &mut Vec<u8>) {
        let mut rest = &input[..];
        while let &[s0, s1, s2, kind, flags, i0, i1, i2, i3, ref after @ ..] = rest
            && let size = u32::from_be_bytes([0, s0, s1, s2]) as usize
            && let Some((mut payload, after)) = after.split_at_checked(size)
        {
            rest = after;
            let id = u32::from_be_bytes([i0, i1, i2, i3]);
            match kind {
                DATA | HEADERS if flags & END_STREAM != 0 => drop(self.streams.remove(&id)),
                RST_STREAM => drop(self.streams.remove(&id)),
                SETTINGS if flags != ACK => {
                    let mut settings = payload.chunks(6);
                    let size = settings.find_map(|it| it.strip_prefix(&INITIAL_WINDOW_SIZE));
                    if let Some(mut size) = size {
                        self.initial_window = size.get_u32().into();
                    }
                    push(output, SETTINGS, ACK, 0, &[]);
                }
                PING if flags != ACK => push(output, PING, ACK, 0, payload),
                WINDOW_UPDATE if id == 0 => self.window += i64::from(payload.get_u32()),
                WINDOW_UPDATE => {
                    self.streams
                        .entry(id)
                        .and_modify(|it| it.credit += i64::from(payload.get_u32()));
                }
                _ => {}
            }
        }
        *input = rest.to_vec();
    }
}

fn push(output: &mut Vec<u8>, kind: u8, flags: u8, id: u32, payload: &[u8]) {
    let ([_, s0, s1, s2], [i0, i1, i2, i3]) =
        ((payload.len() as u32).to_be_bytes(), id.to_be_bytes());
    output.extend_from_slice(&[s0, s1, s2, kind, flags, i0, i1, i2, i3]);
    output.extend_from_slice(payload);
}
