//! A blocking HTTP GET, for `/metrics` and `/version`.
//!
//! Invariant: like the load, a request goes straight to its endpoint. It ignores `HTTP_PROXY` and
//! follows no redirect.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;

use super::blocking::block_on;
use super::dial::{Transport, explain_connect, explain_lookup};
use super::endpoint::Endpoint;
use super::error::printable;
use super::security::Security;
use crate::error::BenchError;

const RESPONSE_SIZE_BYTES_MAX: usize = 16 << 20;

/// Returns the body of the response to `GET path`.
///
/// # Errors
/// [`BenchError::Connect`] unless a response with status 200 and at most 16 MiB arrives within
/// `timeout`.
pub fn http_get(
    endpoint: &Endpoint,
    security: &Security,
    path: &str,
    timeout: Duration,
) -> Result<String, BenchError> {
    // The caller may be within a runtime, and a thread can run only one.
    std::thread::scope(|it| it.spawn(|| block_on(get(endpoint, security, path, timeout))).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?
        .map_err(|reason| BenchError::Connect(format!("cannot read {endpoint}{path}: {reason}")))
}

async fn get(
    endpoint: &Endpoint,
    security: &Security,
    path: &str,
    timeout: Duration,
) -> Result<String, String> {
    let transport = Transport::new(endpoint, security, None);
    let explain = |error| explain(&error, transport);
    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(timeout);
    let (scheme, client) = match transport.uses_tls {
        true => {
            let config = rustls::ClientConfig::clone(&*security.tls_config(None)?);
            ("https", client.tls_backend_preconfigured(config))
        }
        // Otherwise the library would need the system's CAs.
        false => ("http", client.tls_certs_only([])),
    };
    let url = format!("{scheme}://{}{path}", endpoint.authority());
    let mut response = client.build().map_err(explain)?.get(url).send().await.map_err(explain)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(explain)? {
        if RESPONSE_SIZE_BYTES_MAX < body.len() + chunk.len() {
            return Err("the response exceeds 16 MiB".to_owned());
        }
        body.extend_from_slice(&chunk);
    }
    let text = String::from_utf8_lossy(&body);
    match response.status().as_u16() {
        200 => Ok(text.into_owned()),
        400 if text.contains("HTTPS server") => Err("the port serves TLS; use https://".to_owned()),
        status => {
            let start: String = text.trim().chars().take(200).collect();
            Err(format!("HTTP status {status}: {}", printable(&start)))
        }
    }
}

/// Gives the reason and the remedy that the load's connections would give.
fn explain(error: &reqwest::Error, transport: Transport) -> String {
    use ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, TimedOut, UnexpectedEof};
    let assumed = io::Error::from(if error.is_timeout() { TimedOut } else { UnexpectedEof });
    let cause = io_cause(error).unwrap_or(&assumed);
    match cause.kind() {
        _ if error.is_builder() => printable(&error.to_string()),
        _ if error.is_dns() => explain_lookup(cause),
        _ if error.is_body() || error.is_decode() => Transport::explain_loss(cause),
        _ if !error.is_connect() => transport.explain_handshake(cause),
        BrokenPipe | ConnectionReset | InvalidData | UnexpectedEof if transport.uses_tls => {
            transport.explain_tls_handshake(cause)
        }
        _ => explain_connect(cause),
    }
}

/// The innermost I/O error behind `error`. The `source` of an I/O error skips the one that it wraps.
fn io_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a io::Error> {
    match error.downcast_ref::<io::Error>() {
        Some(outer) => outer.get_ref().and_then(|inner| io_cause(inner)).or(Some(outer)),
        None => io_cause(error.source()?),
    }
}
