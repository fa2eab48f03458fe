//! Tests the addresses that a member listens on and dials.

mod names;
mod plaintext;
mod ports;
mod unix;
mod wildcards;

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use kit::ca::CertificateAuthority;
use kit::process::{IoDriver, Member, Program, etcd};
use kit::wait::TIMEOUT;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;

const CORESTONE: Program = Program::Corestone(IoDriver::Portable);

/// corestone, and etcd if it is installed.
fn programs() -> Vec<Program> {
    [CORESTONE].into_iter().chain(etcd()).collect()
}

/// A member that has not been started.
fn member(program: &Program, name: &str, flags: &[String]) -> Member {
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let mut member = Member::unstarted(program, &flags);
    member.set_name(name);
    member
}

/// Starts the members together, and waits until all are ready.
fn start_all(members: &mut [Member]) {
    members.iter_mut().for_each(Member::spawn);
    members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());
}

/// A CA that has issued the certificate `node` for these hosts.
fn authority(hosts: &[&str]) -> CertificateAuthority {
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("node", vec![ServerAuth, ClientAuth], hosts);
    ca
}

/// The flags for mutual TLS with the certificate `node`. `prefix` is empty or `peer-`.
fn tls_flags(ca: &CertificateAuthority, prefix: &str) -> Vec<String> {
    let files =
        [("cert-file", "node.pem"), ("key-file", "node.key"), ("trusted-ca-file", "ca.pem")];
    let files = files.map(|(flag, file)| format!("--{prefix}{flag}={}", ca.path(file).display()));
    files.into_iter().chain([format!("--{prefix}client-cert-auth")]).collect()
}

/// Wraps a stream in TLS with the certificate `node`, for a server of this name.
fn with_tls<S: Read + Write>(
    ca: &CertificateAuthority,
    name: &str,
    stream: S,
) -> impl Read + Write {
    let config = ca.connector(Some("node")).config().clone();
    let session = ClientConnection::new(config, name.to_owned().try_into().unwrap()).unwrap();
    StreamOwned::new(session, stream)
}

fn free_address() -> String {
    format!("127.0.0.1:{}", kit::ports::free_port())
}

/// The `host:port` of a URL.
fn address_of(url: &str) -> &str {
    url.split_once("://").unwrap().1
}

fn connect(address: impl ToSocketAddrs) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Sends a POST, or a GET if `body` is empty.
fn send_request(stream: &mut impl Write, path: &str, body: &str) {
    let verb = if body.is_empty() { "GET" } else { "POST" };
    let head = format!("{verb} {path} HTTP/1.0\r\nHost: m\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
}

fn read_response(stream: &mut impl Read) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn request(mut stream: impl Read + Write, path: &str, body: &str) -> String {
    send_request(&mut stream, path, body);
    read_response(&mut stream)
}

/// Calls the JSON gateway, and expects success.
fn call(stream: impl Read + Write, path: &str, body: &str) -> Value {
    let response = request(stream, path, body);
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 "), "{path}: {response}");
    serde_json::from_str(body).unwrap()
}

fn assert_healthy(stream: impl Read + Write) {
    assert_eq!(call(stream, "/health", "")["health"], "true");
}

/// Waits for a log line that contains `text`.
fn logged(member: &Member, text: &str) -> String {
    member.log().wait_for(text, TIMEOUT).unwrap_or_else(|| panic!("no log line has {text:?}"))
}
