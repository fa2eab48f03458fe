//! A connection that repeats one call on any protocol, and never blocks.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use api::wire::{Opcode, check_frame};
use net::etcd::method::Kind;

use super::http2::Http2;
use super::methods;
use super::opcodes::{self, frame};
use super::plan::{Call, Condition};
use super::template::{Filling, Template};
use crate::host::Host;

/// A simple token from a log index that the member has not reached, so its requests may wait.
const UNKNOWN_TOKEN: &str = "abcdefghijklmnop.999999999";
/// The ID of the watch that the binary protocol's frames for a watch name.
const WATCH_ID: u64 = 2;

pub struct Link {
    socket: TcpStream,
    transport: Transport,
    condition: Condition,
    /// Whether the call takes a stream of requests.
    is_stream: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    written_bytes: usize,
    /// The number of the next request.
    next_number: usize,
    /// Whether the connection can carry no further request.
    is_spent: bool,
    pub is_closed: bool,
}

enum Transport {
    Http1 { template: Template, head: String },
    WebSocket { template: Template },
    Http2 { template: Template, head: Vec<u8>, is_grpc: bool, session: Http2 },
    Binary { opcode: Opcode, variant: usize, filling: Filling },
}

impl Link {
    /// `number` varies the gateway's transport, and whether a client without credentials has a token.
    pub fn open(
        host: &Host,
        keyspace: &str,
        (call, condition): (Call, Condition),
        filling: Filling,
        number: usize,
    ) -> Link {
        let (mut output, mut is_stream) = (Vec::new(), false);
        let (socket, transport) = match call {
            Call::Binary(opcode, variant) => {
                let mut socket = TcpStream::connect(host.member().binary_address()).unwrap();
                if opcode != Opcode::Hello {
                    // If the member refuses the connection, the first write notices it.
                    let _ = greet(&mut socket, keyspace);
                }
                if !opcode.opens_request() {
                    output = frame(Opcode::WatchCreate, WATCH_ID, &opcodes::watch(b"k", b"l", 1));
                }
                (socket, Transport::Binary { opcode, variant, filling })
            }
            Call::Grpc(method, variant) | Call::Gateway(method, variant) => {
                let is_grpc = matches!(call, Call::Grpc(..));
                let (route, requests) = methods::requests(method);
                let template = Template::new(method, &requests[variant], &filling, !is_grpc);
                let path = if is_grpc { method.path().to_owned() } else { format!("/v3/{route}") };
                let mut headers = vec![("corestone-keyspace", keyspace)];
                if condition == Condition::NoCredentials && number % 5 == 2 {
                    headers.push(("authorization", UNKNOWN_TOKEN));
                }
                is_stream = method.kind() == Kind::BidiStream;
                let choice = number % 3;
                let transport = if is_grpc || choice == 2 || (choice == 0 && !is_stream) {
                    let session = Http2::new(condition != Condition::NotReading, &mut output);
                    let head = http2_head(&path, &headers, is_grpc);
                    Transport::Http2 { template, head, is_grpc, session }
                } else if choice == 1 {
                    Transport::Http1 { template, head: http1_head("POST", &path, &headers) }
                } else {
                    headers.extend([
                        ("connection", "upgrade"),
                        ("upgrade", "websocket"),
                        ("sec-websocket-version", "13"),
                        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
                    ]);
                    output = (http1_head("GET", &path, &headers) + "\r\n").into();
                    Transport::WebSocket { template }
                };
                (TcpStream::connect(host.address()).unwrap(), transport)
            }
        };
        socket.set_nodelay(true).unwrap();
        socket.set_nonblocking(true).unwrap();
        // The kernel would otherwise hide backpressure, with megabytes for each connection.
        rustix::net::sockopt::set_socket_send_buffer_size(&socket, 128 << 10).unwrap();
        Link {
            socket,
            transport,
            condition,
            is_stream,
            input: Vec::new(),
            output,
            written_bytes: 0,
            next_number: call.first_number(),
            is_spent: false,
            is_closed: false,
        }
    }

    pub fn has_unsent(&self) -> bool {
        let is_blocked =
            matches!(&self.transport, Transport::Http2 { session, .. } if session.has_unsent());
        !self.is_closed && (is_blocked || !self.output.is_empty())
    }

    pub fn is_ready(&self) -> bool {
        !(self.is_closed || self.is_spent || self.has_unsent())
    }

    /// Adds requests for [`Link::pump`] to send.
    pub fn queue(&mut self, count: usize) {
        let numbers = self.next_number..self.next_number + count;
        self.next_number += count;
        let is_withheld = self.condition == Condition::Withheld;
        let output = &mut self.output;
        let bodies = |message: &dyn Fn(usize) -> Vec<u8>| {
            let messages: Vec<_> = numbers.clone().map(message).collect();
            if self.is_stream { vec![messages.concat()] } else { messages }
        };
        match &mut self.transport {
            Transport::Http2 { template, head, is_grpc, session } => {
                let is_grpc = *is_grpc;
                let message = |number| {
                    let copy = template.copy(number);
                    let size = (copy.len() as u32).to_be_bytes();
                    if is_grpc { [&[0][..], &size, &copy].concat() } else { copy }
                };
                let is_continued = is_grpc && self.is_stream && !is_withheld;
                for mut body in bodies(&message) {
                    if !(is_continued && session.has_stream()) {
                        session.open(head, output);
                    }
                    body.truncate(body.len() - usize::from(is_withheld));
                    session.send(body, !is_continued && !is_withheld);
                }
                return;
            }
            Transport::Http1 { template, head } => {
                for body in bodies(&|number| template.copy(number)) {
                    write!(output, "{head}content-length: {}\r\n\r\n", body.len()).unwrap();
                    output.extend_from_slice(&body);
                }
                self.is_spent = self.is_stream;
            }
            Transport::WebSocket { template } => {
                numbers.for_each(|number| push_websocket_text(output, &template.copy(number)));
            }
            Transport::Binary { opcode, variant, filling } => {
                for number in numbers {
                    let id = match *opcode {
                        Opcode::Hello => 0,
                        opcode if opcode.opens_request() => WATCH_ID + 1 + number as u64,
                        _ => WATCH_ID,
                    };
                    let body = opcodes::body(*opcode, *variant, filling, number);
                    output.extend_from_slice(&frame(*opcode, id, &body));
                }
                self.is_spent = *opcode == Opcode::Hello;
            }
        }
        if is_withheld {
            output.pop();
            self.is_spent = true;
        }
    }

    /// Reads and writes what the socket allows, and returns the number of bytes written.
    pub fn pump(&mut self, buffer: &mut [u8]) -> usize {
        let is_http2 = matches!(self.transport, Transport::Http2 { .. });
        let mut received = &[][..];
        if is_http2 || self.condition != Condition::NotReading {
            let result = self.socket.read(buffer);
            received = &buffer[..self.transferred(result)];
        }
        if let Transport::Http2 { session, .. } = &mut self.transport {
            self.input.extend_from_slice(received);
            session.receive(&mut self.input, &mut self.output);
            session.transmit(&mut self.output);
        }
        if self.output.is_empty() {
            return 0;
        }
        let result = self.socket.write(&self.output[self.written_bytes..]);
        let size_bytes = self.transferred(result);
        self.written_bytes += size_bytes;
        if self.written_bytes == self.output.len() {
            (self.output, self.written_bytes) = (Vec::new(), 0);
        }
        size_bytes
    }

    fn transferred(&mut self, result: std::io::Result<usize>) -> usize {
        match result {
            Ok(size_bytes @ 1..) => return size_bytes,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => self.is_closed = true,
        }
        0
    }
}

/// Begins the binary protocol in a keyspace. Its requests continue with the ID 2.
pub fn greet(socket: &mut TcpStream, keyspace: &str) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(crate::TIMEOUT))?;
    exchange(socket, &frame(Opcode::Hello, 0, &opcodes::hello()))?;
    exchange(socket, &frame(Opcode::KeyspaceSelect, 1, &opcodes::select(keyspace)))
}

/// Sends a frame of the binary protocol, and waits for one.
pub fn exchange(socket: &mut TcpStream, request: &[u8]) -> std::io::Result<()> {
    socket.write_all(request)?;
    let (mut input, mut size) = ([0; 1024], 0);
    while check_frame(&input[..size], input.len()).unwrap().is_none() {
        match socket.read(&mut input[size..])? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            more => size += more,
        }
    }
    Ok(())
}

fn http1_head(verb: &str, path: &str, headers: &[(&str, &str)]) -> String {
    let lines: Vec<_> =
        headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    format!("{verb} {path} HTTP/1.1\r\nhost: member\r\n{}", lines.concat())
}

pub fn http2_head(path: &str, headers: &[(&str, &str)], is_grpc: bool) -> Vec<u8> {
    let fixed = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "member"),
        ("te", "trailers"),
        ("content-type", if is_grpc { "application/grpc" } else { "application/json" }),
    ];
    Http2::header_block(&[&fixed, headers].concat())
}

/// Appends a text message whose mask is zero.
fn push_websocket_text(output: &mut Vec<u8>, text: &[u8]) {
    let size = (text.len() as u64).to_be_bytes();
    let (code, size) = match text.len() {
        ..126 => (size[7], &size[8..]),
        126..65_536 => (126, &size[6..]),
        _ => (127, &size[..]),
    };
    output.extend_from_slice(&[&[0x81, 0x80 | code], size, &[0; 4], text].concat());
}
