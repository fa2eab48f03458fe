//! Tests how a member serves the console's files, and which origins it then lets call the API.

use kit::runtime::block_on_within;
use kit::tool::{Tool, member};
use kit::wait::TIMEOUT;

use super::{connect, put_request};
use crate::http::clients::{CORESTONE, Http2, WithTls, body_of, log_line};

const POLICY: &str = "content-security-policy";

#[test]
fn the_console_is_off_by_default() {
    let member = member(&[]);
    assert_eq!(connect(&member).exchange("GET /ui/", &["Host: member"], "").0.status(), 404);
}

#[test]
fn the_page_has_a_strict_policy_over_http1_and_http2() {
    let server = WithTls::start(&CORESTONE, &["--enable-console"]);
    let mut http = connect(&server.member);
    let mut get = |path: &str| http.exchange(&format!("GET {path}"), &["Host: member"], "");
    let (moved, _) = get("/ui");
    assert_eq!((moved.status(), moved.header("location")), (302, Some("ui/")));
    for path in ["/ui/missing.js", "/ui/../Cargo.toml", "/uix"] {
        assert_eq!(get(path).0.status(), 404, "{path}");
    }
    let (head, page) = get("/ui/?query");
    assert!(
        page.starts_with("<!doctype html>") && head.header("access-control-allow-origin").is_none()
    );
    let policy = head.header(POLICY).unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
    assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"), "{policy}");
    block_on_within(TIMEOUT, async {
        let http2 = Http2::over(server.connect().await).await;
        let response = http2.send(http::Request::get("https://member/ui/"), "").await;
        assert!(response.headers()[POLICY].to_str().unwrap().starts_with("default-src 'none';"));
        assert_eq!(body_of(response).await, page.as_bytes());
    });
}

#[test]
fn a_page_of_another_origin_cannot_write() {
    let server = WithTls::start(&CORESTONE, &["--enable-console"]);
    let (mut http, put) = (connect(&server.member), put_request("key", "v").to_string());
    let refused =
        [("POST", "/v3/kv/put"), ("OPTIONS", "/v3/kv/put"), ("OPTIONS", "/etcdserverpb.KV/Put")];
    block_on_within(TIMEOUT, async {
        let http2 = Http2::over(server.connect().await).await;
        for origin in ["https://other.example", "https://member:1", "null"] {
            for (verb, path) in refused {
                let headers = ["Host: member", &format!("Origin: {origin}")];
                let (head, _) = http.exchange(&format!("{verb} {path}"), &headers, &put);
                assert_eq!(head.status(), 403, "{origin} {verb} {path}");
                let head = http::Request::builder().method(verb).header("origin", origin);
                let response =
                    http2.send(head.uri(format!("https://member{path}")), put.clone()).await;
                // Over HTTP/2, a gRPC path is refused even earlier, for its content type.
                let status = if path.starts_with("/v3/") { 403 } else { 415 };
                assert_eq!(response.status(), status, "{origin} {verb} {path}");
            }
        }
    });
    let foreign = ["Host: member", "Origin: https://other.example"];
    let upgrade = [
        "Connection: Upgrade",
        "Upgrade: websocket",
        "Sec-WebSocket-Version: 13",
        "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
    ];
    assert_eq!(
        http.exchange("GET /v3/kv/put", &[&foreign[..], &upgrade].concat(), "").0.status(),
        403
    );
    assert_eq!(Tool::ctl(&server.member).ok("get key"), "");
    assert_eq!(log_line(&server.member, "of another origin")["origin"], "https://other.example");

    // The consoles of the other members ask for these. Only the last one shows keys and clients.
    let of_member = format!("Origin: {}", server.member.client_url());
    for (path, origin) in [
        ("maintenance/status", foreign[1]),
        ("insight/overview", foreign[1]),
        ("insight/top", &of_member),
        ("insight/top", "Origin: https://localhost:1"),
    ] {
        let (head, _) = http.exchange(&format!("OPTIONS /v3/{path}"), &[foreign[0], origin], "");
        assert!(
            head.header("access-control-allow-headers").unwrap().contains("corestone-keyspace")
        );
        http.call(path, &[origin], "{}");
    }
    assert_eq!(http.exchange("POST /v3/insight/top", &foreign, "{}").0.status(), 403);
    http.call("kv/put", &["Origin: http://member"], &put);
    let named = member(&["--enable-console", "--cors=https://other.example"]);
    connect(&named).call("kv/put", &foreign[1..], &put);
}
