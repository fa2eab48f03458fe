//! Tests that a request is refused if its authority names another keyspace than the TLS server name of
//! its connection. A wildcard certificate lets proxies and browsers reuse a connection in that way.

use bytes::Bytes;
use corestone_client::{Client, KeyspaceOptions, Options};
use kit::ca::CertificateAuthority;
use kit::process::{Member, Program};
use rcgen::ExtendedKeyUsagePurpose;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::TIMEOUT;

const RED: &str = "red.keyspace.test";

/// The path, the content type and the body of a put of the key `k`.
type Put = (&'static str, &'static str, &'static str);
const GATEWAY: Put = ("/v3/kv/put", "application/json", r#"{"key":"aw=="}"#);
const GRPC: Put = ("/etcdserverpb.KV/Put", "application/grpc", "\0\0\0\0\x03\x0a\x01k");

pub async fn check(program: &Program) {
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("server", vec![ExtendedKeyUsagePurpose::ServerAuth], &["*.keyspace.test"]);
    let mut member = Member::unstarted(program, &[]);
    let address = member.client_url().replace("http://", "");
    member.add_flag(&format!("--listen-client-urls=https://{address}"));
    member.add_flag(&format!("--cert-file={}", ca.path("server.pem").display()));
    member.add_flag(&format!("--key-file={}", ca.path("server.key").display()));
    member.restart();
    let default = client(&member, "default").await;
    for name in ["red", "blue"] {
        default.keyspace_create(name, KeyspaceOptions::default()).await.unwrap();
    }
    let connect = async |protocol: &str| {
        let socket = TcpStream::connect(&address).await.unwrap();
        ca.connector_for(None, protocol).connect(RED.try_into().unwrap(), socket).await.unwrap()
    };
    let (http2, connection) = h2::client::handshake(connect("h2").await).await.unwrap();
    tokio::spawn(connection);

    // The connection serves its own host before and after the refusals.
    for (authority, status) in [
        (RED, 200),
        ("blue.keyspace.test", 421),
        ("BLUE.Keyspace.test:2379", 421),
        ("default.keyspace.test", 421),
        ("RED.keyspace.test:2379", 200),
    ] {
        assert_eq!(put_http1(connect("http/1.1").await, authority).await, status, "{authority}");
        assert_eq!(put_http2(&http2, authority, GATEWAY).await.0, status, "{authority}");
        assert_eq!(put_http2(&http2, authority, GRPC).await.1, status == 200, "{authority}");
    }
    for (keyspace, puts) in [("red", 6), ("blue", 0), ("default", 0)] {
        let stored = client(&member, keyspace).await.get("k").await.unwrap();
        assert_eq!(stored.kvs.first().map_or(0, |kv| kv.version), puts, "{keyspace}");
    }
}

async fn client(member: &Member, keyspace: &str) -> Client {
    let (host, port) = member.binary_address();
    let options = Options { request_timeout: TIMEOUT, ..Options::new([format!("{host}:{port}")]) };
    Client::connect_scoped(options.in_keyspace(keyspace)).await.unwrap()
}

/// Returns the HTTP status.
async fn put_http1(mut stream: TlsStream<TcpStream>, authority: &str) -> u16 {
    let (path, _, body) = GATEWAY;
    let head = format!("POST {path} HTTP/1.1\r\nHost: {authority}\r\n");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line).split_once(' ').unwrap().1.parse().unwrap()
}

/// Returns the HTTP status, and whether the response reports success and has a message.
async fn put_http2(
    http2: &h2::client::SendRequest<Bytes>,
    authority: &str,
    (path, content_type, body): Put,
) -> (u16, bool) {
    let head = http::Request::post(format!("https://{authority}{path}"));
    let head = head.header("content-type", content_type).header("te", "trailers");
    let mut http2 = http2.clone().ready().await.unwrap();
    let (response, mut request) = http2.send_request(head.body(()).unwrap(), false).unwrap();
    request.send_data(body.into(), true).unwrap();
    let mut response = response.await.unwrap();
    let status = response.status().as_u16();
    (status, status == 200 && matches!(response.body_mut().data().await, Some(Ok(_))))
}
