//! A gRPC connection with one streaming call, whose client reads only when it chooses to.
//!
//! Invariant: the member may send at most [`WINDOW_BYTES`] between two calls of `read_on`.

use net::etcd::method::Method;
use net::grpc::framing::{PREFIX_SIZE_BYTES, decode_prefix, message_prefix};
use prost::Message;

use super::http2::{Event, Http2, Http2Options};
use super::session::decode_percents;

/// The receive window.
pub const WINDOW_BYTES: u32 = 65_535;

/// The client side of the connection.
pub struct SlowCall {
    http2: Http2,
    stream: u32,
    is_watch: bool,
    /// The bytes of an incomplete message.
    partial: Vec<u8>,
    /// How the call has ended, with the message of an error.
    pub end: Option<Result<(), String>>,
}

impl SlowCall {
    /// Begins a call.
    pub fn new(method: Method) -> SlowCall {
        SlowCall::with_metadata(method, &[])
    }

    /// Begins a call that carries this metadata.
    pub fn with_metadata(method: Method, metadata: &[(&'static str, String)]) -> SlowCall {
        let mut http2 = Http2::new(Http2Options {
            uses_table: false,
            allows_table: false,
            window_bytes: WINDOW_BYTES,
            connection_window_bytes: WINDOW_BYTES.into(),
            is_slow: true,
        });
        let (stream, is_watch) = (http2.open(method.path(), metadata), method == Method::Watch);
        SlowCall { http2, stream, is_watch, partial: Vec::new(), end: None }
    }

    /// Queues a request. Only a watch takes more than one.
    pub fn send(&mut self, request: &impl Message) {
        let bytes = [&message_prefix(request.encoded_len())[..], &request.encode_to_vec()].concat();
        self.http2.send(self.stream, &bytes, !self.is_watch);
    }

    /// Cancels the call.
    pub fn reset(&mut self) {
        self.http2.reset(self.stream);
    }

    /// Opens the window again, and takes the bytes to send.
    pub fn read_on(&mut self) -> Vec<u8> {
        self.http2.tick();
        self.http2.take_output()
    }

    /// Processes bytes from the member, and returns the responses that they complete.
    pub fn feed<R: Message + Default>(&mut self, bytes: &[u8]) -> Vec<R> {
        self.http2.feed(bytes, &mut |event| match event {
            Event::Data(_, bytes) => self.partial.extend(bytes),
            Event::Fields(_, fields, true) => {
                let field = |name| fields.iter().find(|it| it.0 == name).map_or("", |it| &it.1);
                self.end = Some(match field("grpc-status") {
                    "0" => Ok(()),
                    _ => Err(decode_percents(field("grpc-message"))),
                });
            }
            Event::Reset(_, code) => _ = self.end.get_or_insert(Err(format!("reset, code {code}"))),
            Event::Fields(..) | Event::GoAway => {}
        });
        let (mut responses, mut rest) = (Vec::new(), &self.partial[..]);
        while let Some(prefix) = decode_prefix(rest)
            && let Some((message, after)) =
                rest[PREFIX_SIZE_BYTES..].split_at_checked(prefix.size_bytes)
        {
            responses.push(R::decode(message).expect("the member sends valid messages"));
            rest = after;
        }
        self.partial.drain(..self.partial.len() - rest.len());
        responses
    }
}
