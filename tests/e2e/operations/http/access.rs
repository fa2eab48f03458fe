//! Tests `--cors` and `--host-whitelist`. The same expectations are checked against etcd, if it is
//! installed. `web_pages.rs` has the refusals that etcd lacks.

use kit::process::{Member, Program, etcd};
use kit::runtime::block_on_within;
use kit::wait::TIMEOUT;
use net::etcd::proto::etcdserverpb::StatusRequest;

use super::clients::{CORESTONE, Http1, Http2, WithTls, address_of, free_address, log_line};

pub const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const ONE: &str = "http://one.example:80";
const TWO: &str = "https://two.example:8443";
pub const UPGRADE: [&str; 4] = [
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
];

fn with_both_programs(test: fn(&Program)) {
    test(&CORESTONE);
    etcd().iter().for_each(test);
}

#[test]
fn a_star_allows_any_origin_but_not_on_the_metrics_port() {
    with_both_programs(|program| {
        let metrics = free_address();
        let metrics_flag = format!("--listen-metrics-urls=http://{metrics}");
        let member = Member::start(program, &["--cors=*", &metrics_flag]);
        for (address, allowed) in [(address_of(&member.client_url()), Some("*")), (metrics, None)] {
            let headers = ["Host: any", &format!("Origin: {ONE}")];
            let (head, _) = Http1::connect(&address).exchange("GET /health", &headers, "");
            assert_eq!((head.status(), head.header(ALLOW_ORIGIN)), (200, allowed));
        }
    });
}

#[test]
fn only_listed_origins_get_cors_headers() {
    with_both_programs(|program| {
        let server = WithTls::start(program, &[&format!("--cors={ONE},{TWO}")]);
        let address = address_of(&server.member.client_url());
        let origins =
            [(ONE, true), ("http://one.example", false), (TWO, true), ("*", false), ("", false)];
        let requests =
            [("OPTIONS", "/v3/kv/put"), ("GET", "/health"), ("POST", "/v3/lease/leases")];
        // One connection serves all origins, so no response may get the headers of another.
        let mut http = Http1::connect(&address);
        block_on_within(TIMEOUT, async {
            let http2 = Http2::over(server.connect().await).await;
            for ((origin, is_listed), (verb, path)) in
                origins.into_iter().flat_map(|origin| requests.map(|request| (origin, request)))
            {
                let is_refused = *program == CORESTONE && !is_listed && !origin.is_empty();
                let expected = (if is_refused { 403 } else { 200 }, is_listed.then_some(origin));
                let headers = ["Host: member", &format!("Origin: {origin}")];
                let (head, _) = http.exchange(&format!("{verb} {path}"), &headers, "");
                assert_eq!((head.status(), head.header(ALLOW_ORIGIN)), expected, "{path}");
                assert_eq!(head.header("access-control-allow-methods").is_some(), is_listed);

                let head = http::Request::builder().method(verb).header("origin", origin);
                let response = http2.send(head.uri(format!("https://member{path}")), "").await;
                let allowed = response.headers().get(ALLOW_ORIGIN).map(|it| it.to_str().unwrap());
                assert_eq!((response.status().as_u16(), allowed), expected, "{path}");
            }
        });
        let origin = format!("Origin: {ONE}");
        let headers = [&["Host: member", &origin], &UPGRADE[..]].concat();
        http.send("GET /v3/watch", &headers, "");
        assert_eq!(http.head().status(), 101);
    });
}

#[test]
fn only_listed_hosts_are_served_without_tls() {
    with_both_programs(|program| {
        let metrics = free_address();
        let metrics_flag = format!("--listen-metrics-urls=http://{metrics}");
        let flags = ["--host-whitelist=good.example,::1", "--cors=*", &metrics_flag];
        let server = WithTls::start(program, &flags);
        let address = address_of(&server.member.client_url());
        let mut http = Http1::connect(&address);
        for (start, host, status) in [
            ("GET /version", "good.example", 200),
            ("GET /version", "good.example:1", 200),
            ("GET /version", "[::1]:2379", 200),
            ("GET http://good.example/version", "bad.example", 200),
            ("GET /version", "bad.example", 421),
            ("GET /version", "GOOD.example", 421),
            ("GET /version", "[::1]", 421),
            ("GET /version", address.as_str(), 421),
            ("GET http://bad.example/version", "good.example", 421),
            ("OPTIONS /v3/kv/put", "bad.example", 421),
            ("POST /v3/lease/leases", "bad.example", 421),
        ] {
            let (head, _) = http.exchange(start, &[&format!("Host: {host}")], "");
            assert_eq!(head.status(), status, "{start} for {host}");
            assert_eq!(head.header(ALLOW_ORIGIN).is_some(), status == 200);
        }
        for (host, status) in [("Host: bad.example", 421), ("Host: good.example", 101)] {
            let mut http = Http1::connect(&address);
            http.send("GET /v3/watch", &[&[host], &UPGRADE[..]].concat(), "");
            assert_eq!(http.head().status(), status);
        }
        for address in [metrics, address_of(&server.member.peer_url())] {
            let (head, _) = Http1::connect(&address).exchange("GET /none", &["Host: bad"], "");
            assert_eq!(head.status(), 404);
        }
        block_on_within(TIMEOUT, async {
            let version = |url: &str| http::Request::get(format!("{url}/version"));
            let secure = Http2::over(server.connect().await).await;
            assert_eq!(secure.send(version("https://bad.example"), "").await.status(), 200);
            let plain = Http2::connect(&address).await;
            plain.grpc("Maintenance/Status", "", &StatusRequest {}).await.unwrap();
            // etcd serves only gRPC over HTTP/2 without TLS.
            if *program == CORESTONE {
                assert_eq!(plain.send(version("http://bad.example"), "").await.status(), 421);
                assert_eq!(plain.send(version("http://good.example:1"), "").await.status(), 200);
                let line = log_line(&server.member, "DNS rebinding");
                assert_eq!(line["host"], "bad.example");
                assert_eq!(line["remote"], http.local_address());
            }
        });
    });
}
