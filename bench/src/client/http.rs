//! A blocking HTTP/1.0 GET, for `/metrics` and `/version`. With HTTP/1.0 the server sends no chunks
//! and closes the connection after the body.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use super::dial::{Transport, explain_connect, explain_lookup, server_name};
use super::endpoint::Endpoint;
use super::error::printable;
use super::security::Security;
use crate::error::BenchError;

const RESPONSE_SIZE_BYTES_MAX: usize = 16 << 20;
const HEADERS_MAX: usize = 64;

/// Returns the body of the response to `GET path`.
///
/// # Errors
/// [`BenchError::Connect`] unless a response with status 200 and at most 16 MiB arrives within
/// `timeout`. Name resolution has the system's timeout instead.
pub fn http_get(
    endpoint: &Endpoint,
    security: &Security,
    path: &str,
    timeout: Duration,
) -> Result<String, BenchError> {
    get(endpoint, security, path, Instant::now() + timeout)
        .map_err(|reason| BenchError::Connect(format!("cannot read {endpoint}{path}: {reason}")))
}

fn get(
    endpoint: &Endpoint,
    security: &Security,
    path: &str,
    deadline: Instant,
) -> Result<String, String> {
    let transport = Transport::new(endpoint, security, None);
    let mut socket = TimedSocket::connect(endpoint, deadline)?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", endpoint.authority());
    if !transport.uses_tls {
        return exchange(socket, &request, transport);
    }
    let mut tls = rustls::ClientConnection::new(security.tls_config(None), server_name(endpoint)?)
        .map_err(|error| error.to_string())?;
    tls.complete_io(&mut socket).map_err(|error| transport.explain_tls_handshake(&error))?;
    exchange(rustls::StreamOwned::new(tls, socket), &request, transport)
}

fn exchange(
    mut socket: impl Read + Write,
    request: &str,
    transport: Transport,
) -> Result<String, String> {
    let written = socket.write_all(request.as_bytes());
    let mut response = Vec::new();
    let read = socket.take(RESPONSE_SIZE_BYTES_MAX as u64 + 1).read_to_end(&mut response);
    match read.and(written) {
        Err(error) if response.is_empty() => Err(transport.explain_handshake(&error)),
        Ok(()) if response.is_empty() => {
            Err(transport.explain_handshake(&ErrorKind::UnexpectedEof.into()))
        }
        // Servers often close without TLS's closing message.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
            Err(Transport::explain_loss(&error))
        }
        _ => body_of(&response, transport),
    }
}

fn body_of(response: &[u8], transport: Transport) -> Result<String, String> {
    if RESPONSE_SIZE_BYTES_MAX < response.len() {
        return Err("the response exceeds 16 MiB".to_owned());
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(head_size)) = head.parse(response) else {
        return Err(format!("the response is not HTTP; {}", transport.mismatch_remedy()));
    };
    let body = &response[head_size..];
    let text = String::from_utf8_lossy(body);
    if head.code == Some(400) && text.contains("HTTPS server") {
        return Err("the port serves TLS; use https://".to_owned());
    }
    if head.code != Some(200) {
        let start: String = text.trim().chars().take(200).collect();
        return Err(format!("HTTP status {}: {}", head.code.unwrap_or(0), printable(&start)));
    }
    let length =
        head.headers.iter().find(|field| field.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|field| str::from_utf8(field.value).ok()?.parse::<usize>().ok());
    if length.is_some_and(|length| body.len() < length) {
        return Err("the server closed the connection before the end of the response".to_owned());
    }
    Ok(text.into_owned())
}

/// A socket whose reads and writes together end by a deadline.
struct TimedSocket {
    socket: TcpStream,
    deadline: Instant,
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
}

impl TimedSocket {
    fn connect(endpoint: &Endpoint, deadline: Instant) -> Result<TimedSocket, String> {
        let addresses = (endpoint.host(), endpoint.port()).to_socket_addrs();
        let mut last_error = ErrorKind::AddrNotAvailable.into();
        for address in addresses.map_err(|error| explain_lookup(&error))? {
            match time_left(deadline)
                .and_then(|left| TcpStream::connect_timeout(&address, left))
                .and_then(|socket| socket.set_nodelay(true).map(|()| socket))
            {
                Ok(socket) => return Ok(TimedSocket { socket, deadline }),
                Err(error) => last_error = error,
            }
        }
        Err(explain_connect(&last_error))
    }
}

impl Read for TimedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(time_left(self.deadline)?))?;
        self.socket.read(buffer).map_err(|error| match error.kind() {
            // rustls would take `WouldBlock` for a non-blocking socket and try again.
            ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
            _ => error,
        })
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(time_left(self.deadline)?))?;
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
