//! Blocking HTTP/1.1 requests without TLS, each on a new connection. A test of HTTP itself writes its own
//! bytes instead.
//!
//! A `url` is `http://HOST:PORT` or `HOST:PORT`.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::wait::TIMEOUT;

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// All that was received, from the status line on.
    pub text: String,
}

impl Response {
    /// The body, with its chunks joined.
    pub fn body(&self) -> String {
        let (head, body) = self.text.split_once("\r\n\r\n").expect(&self.text);
        let is_chunked =
            head.lines().any(|it| it.eq_ignore_ascii_case("transfer-encoding: chunked"));
        if is_chunked { unchunked(body) } else { body.to_owned() }
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body()).expect(&self.text)
    }
}

#[track_caller]
pub fn get(url: &str, path: &str) -> Response {
    try_get(url, path).expect(path)
}

/// For a server that may be down.
pub fn try_get(url: &str, path: &str) -> io::Result<Response> {
    get_within(TIMEOUT, url, path)
}

pub fn get_within(limit: Duration, url: &str, path: &str) -> io::Result<Response> {
    exchange(limit, url, &format!("GET {path}"), "", "")
}

/// `headers` are further lines of the request, each with its `\r\n`.
#[track_caller]
pub fn post(url: &str, path: &str, headers: &str, body: &str) -> Response {
    try_post(url, path, headers, body).expect(path)
}

/// For a server that may stop before it responds.
pub fn try_post(url: &str, path: &str, headers: &str, body: &str) -> io::Result<Response> {
    let headers = format!("{headers}Content-Length: {}\r\n", body.len());
    exchange(TIMEOUT, url, &format!("POST {path}"), &headers, body)
}

/// The header for a token, or nothing for an empty one.
pub fn authorization(token: &str) -> String {
    if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") }
}

fn exchange(
    limit: Duration,
    url: &str,
    start: &str,
    headers: &str,
    body: &str,
) -> io::Result<Response> {
    let address = url.trim_start_matches("http://");
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(limit))?;
    socket.set_write_timeout(Some(limit))?;
    let head = format!("{start} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}");
    socket.write_all(format!("{head}\r\n{body}").as_bytes())?;
    let mut text = String::new();
    socket.read_to_string(&mut text)?;
    match text.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.split_once(' ')?.0.parse().ok()) {
        Some(status) => Ok(Response { status, text }),
        None => Err(io::Error::other(format!("{address} sent no HTTP/1.1 response: {text:?}"))),
    }
}

/// Decodes a chunked body.
pub fn unchunked(body: &str) -> String {
    let mut decoded = String::new();
    let mut rest = body;
    while let Some((size, after)) = rest.split_once("\r\n") {
        let size = usize::from_str_radix(size.trim(), 16).unwrap_or(0);
        if size == 0 {
            break;
        }
        decoded.push_str(after.get(..size).unwrap_or(after));
        rest = after.get(size + 2..).unwrap_or("");
    }
    decoded
}
