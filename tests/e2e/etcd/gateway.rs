//! Tests the JSON gateway and the health probes over HTTP/1.1, including request headers and the
//! long-lived streams that clients such as curl, Patroni and APISIX open.

use kit::fields::list;
use kit::grpc::Client;
use kit::http;
use kit::ports::free_port;
use kit::process::{Cluster, Member, Program};
use kit::runtime::{block_on, with_timeout};
use kit::scrape::metric;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::WAIT;

/// An HTTP request whose response is read incrementally.
struct HttpStream {
    stream: BufReader<TcpStream>,
}

impl HttpStream {
    async fn post(member: &Member, path: &str, body: &str) -> HttpStream {
        HttpStream::at(member.client_url().strip_prefix("http://").unwrap(), path, body).await
    }

    async fn at(address: &str, path: &str, body: &str) -> HttpStream {
        let size = body.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {size}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        HttpStream { stream: BufReader::new(stream) }
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        with_timeout(self.stream.read_line(&mut line)).await.unwrap();
        line.trim_end().to_owned()
    }

    /// Skips the response headers.
    async fn head(&mut self) {
        while !self.line().await.is_empty() {}
    }

    /// Returns the next non-empty chunk. etcd sends one message per chunk, and sometimes the
    /// newline separately.
    async fn chunk(&mut self) -> String {
        loop {
            let size = usize::from_str_radix(&self.line().await, 16).unwrap();
            let mut bytes = vec![0; size + 2];
            with_timeout(self.stream.read_exact(&mut bytes)).await.unwrap();
            let text = String::from_utf8(bytes).unwrap().trim().to_owned();
            if !text.is_empty() {
                return text;
            }
        }
    }
}

/// `--enable-grpc-gateway=false` disables the gateway but not the health probes.
pub fn disabled(program: &Program) {
    let member = Member::start(program, &["--enable-grpc-gateway=false"]);
    block_on(async {
        assert!(
            HttpStream::post(&member, "/v3/kv/range", "{}").await.line().await.contains(" 404 ")
        );
        assert!(HttpStream::post(&member, "/health", "").await.line().await.contains(" 405 "));
    });
}

/// The gateway takes the token and the timeout from headers, and accepts the many or large headers
/// that proxies add.
pub fn fields(program: &Program) {
    let member = Member::start(program, &[]);
    let post = |path: &str, fields: &str, body: &str| post(&member, path, fields, body);
    assert!(post("lock/lock", "", r#"{"name":"bA=="}"#).contains(" 200 OK"));
    let late = post("lock/lock", "Grpc-Timeout: 300m\r\n", r#"{"name":"bA=="}"#);
    assert!(late.contains(" 504 ") && late.contains("context deadline exceeded"), "{late}");
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let late = post("watch", "Grpc-Timeout: 300m\r\n", watch);
    assert!(late.contains(r#""created":true"#), "{late}");
    // In etcd, the reset of the gateway's own stream can come first. Its error has the same code.
    let is_reset = matches!(program, Program::Etcd(_)) && late.contains("RST_STREAM");
    assert!(late.contains(r#""code":4,"#), "{late}");
    assert!(is_reset || late.contains("context deadline exceeded"), "{late}");
    let response = post("kv/range", "Grpc-Timeout: soon\r\n", GET);
    assert!(
        response.contains(" 400 ") && response.contains("invalid grpc-timeout: soon"),
        "{response}"
    );

    let many = "X-Field: of some proxy\r\n".repeat(200);
    let large = format!("Cookie: {}\r\n", "c".repeat(40_000));
    for fields in [many, large] {
        assert!(post("kv/range", &fields, GET).contains(" 200 OK"));
    }

    let token = enable_auth(&member);
    for name in ["Authorization", "Grpc-Metadata-Token", "Grpc-Metadata-Authorization"] {
        let response = post("kv/range", &format!("{name}: {token}\r\n"), GET);
        assert!(response.contains(" 200 OK"), "{name}: {response}");
    }
    assert!(post("kv/range", "", GET).contains(" 400 "));
}

/// Posts to the gateway with the extra headers `fields`, and returns the full response.
pub fn post(member: &Member, path: &str, fields: &str, body: &str) -> String {
    http::post(&member.client_url(), &format!("/v3/{path}"), fields, body).text
}

/// Creates the root user, enables authentication, and returns root's token.
pub fn enable_auth(member: &Member) -> String {
    let root = r#"{"name":"root","password":"pw"}"#;
    for (path, body) in [
        ("auth/user/add", root),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        assert!(post(member, path, "", body).contains(" 200 OK"));
    }
    let response = post(member, "auth/authenticate", "", root);
    response.split_once(r#""token":"#).unwrap().1.split('"').nth(1).unwrap().to_owned()
}

/// A watch delivers every event, beyond its initial flow-control credit. Closing the connection
/// cancels a watch or a waiting lock request.
pub fn streams(program: &Program) {
    let port = free_port();
    let metrics_url = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let member = Member::start(program, &[&metrics_url]);
    block_on(async {
        // The metrics port does not serve the gateway.
        let mut put = HttpStream::at(&format!("127.0.0.1:{port}"), "/v3/kv/put", "{}").await;
        assert!(put.line().await.contains(" 404 "));
        let client = Client::connect(&member.client_url()).await;
        let create = r#"{"create_request":{"key":"YQ=="}}"#;
        let mut watch = HttpStream::post(&member, "/v3/watch", create).await;
        watch.head().await;
        assert!(watch.chunk().await.contains(r#""created":true"#));
        let value = "x".repeat(VALUE_SIZE_BYTES);
        let put = format!(r#"key: "a" value: "{value}""#);
        for _ in 0..PUTS {
            client.rpc("KV.Put", &put).await.unwrap();
        }
        let mut events = 0;
        while events < PUTS {
            events += watch.chunk().await.matches("\"mod_revision\"").count();
        }
        assert_eq!(events, PUTS);
        drop(watch);
        let name =
            r#"etcd_server_client_requests_total{client_api_version="unknown",type="unary"}"#;
        assert!(PUTS as u64 <= metric(&member.client_url(), name));

        client.rpc("Lease.LeaseGrant", "ID: 1 TTL: 100").await.unwrap();
        client.rpc("Lease.LeaseGrant", "ID: 2 TTL: 100").await.unwrap();
        client.rpc("Lock.Lock", r#"name: "l" lease: 1"#).await.unwrap();
        let waits =
            HttpStream::post(&member, "/v3/lock/lock", r#"{"name":"bA==","lease":"2"}"#).await;
        wait_for_lock_keys(&client, 2).await;
        drop(waits);
        wait_for_lock_keys(&client, 1).await;
        let name = "etcd_debugging_mvcc_watcher_total";
        WAIT.until_async("the watches end", async || metric(&member.client_url(), name) == 0).await;
    });
}

/// Waits until `count` clients hold or wait for the lock.
pub async fn wait_for_lock_keys(client: &Client, count: usize) {
    let all = r#"key: "l/" range_end: "l0""#;
    let found = async || list(&client.rpc("KV.Range", all).await.unwrap(), "kvs").len();
    WAIT.until_async("the keys of the lock", async || found().await == count).await;
}

/// A member that is waiting for its peers reports that it is live but not ready.
pub fn probes_without_peers(program: &Program) {
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let metrics_url = format!("--listen-metrics-urls=http://{address}");
    let mut cluster = Cluster::unstarted(program, 3, &[&metrics_url]);
    let all: Vec<_> = cluster.members().iter().map(Member::initial_cluster_entry).collect();
    cluster.member(0).set_initial_cluster(&all.join(","), false);
    cluster.member(0).spawn();
    // The probes must work from the first moment.
    WAIT.every_ms(0).until("the metrics port listens", || std::net::TcpStream::connect(&address));
    for path in ["/livez", "/health?exclude=NOSPACE&serializable=true"] {
        let response = http::get(&address, path).text;
        assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
    }
    let response = http::get(&address, "/readyz").text;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    assert!(http::get(&address, "/metrics").text.contains("\netcd_server_has_leader 0\n"));
}

const GET: &str = r#"{"key":"YQ=="}"#;
const PUTS: usize = 2_000;
const VALUE_SIZE_BYTES: usize = 4_096;
