//! Tests that a member refuses the web pages of other sites, with the headers that a browser sends.
//! `tests/console/scenarios/foreign.js` uses a real browser.

use kit::ports::free_port;
use kit::runtime::block_on_within;
use kit::tool::member;
use kit::wait::TIMEOUT;

use super::access::{ALLOW_ORIGIN, UPGRADE};
use super::clients::{CORESTONE, Http1, Http2, WithTls, address_of, free_address, log_line};

/// Puts the key `key`.
const PUT: &str = r#"{"key": "a2V5", "value": "dg=="}"#;

#[test]
fn every_listener_refuses_a_page_of_another_origin() {
    let (metrics, dedicated) = (free_address(), free_address());
    let flags = [
        &*format!("--listen-metrics-urls=http://{metrics}"),
        &format!("--listen-keyspace-urls=orders=http://{dedicated}"),
    ];
    let server = WithTls::start(&CORESTONE, &flags);
    let [client, peer] = [server.member.client_url(), server.member.peer_url()];
    let [client, peer] = [address_of(&client), address_of(&peer)];
    let requests = [
        ("POST", "/v3/kv/put"),
        ("POST", "/v3beta/kv/put"),
        ("OPTIONS", "/v3/kv/put"),
        ("POST", "/v3/maintenance/status"),
        ("GET", "/metrics"),
        ("GET", "/members"),
        ("GET", "/version"),
    ];
    // The last one has made its own name lead to the member.
    let origins =
        ["https://other.example", "https://member:1", "http://localhost", "null", "http://member"];
    for origin in origins {
        let page = ["Host: member", &format!("Origin: {origin}")];
        for address in [&client, &dedicated, &metrics, &peer] {
            let mut http = Http1::connect(address);
            let lines = requests.map(|(verb, path)| (format!("{verb} {path}"), &[][..], PUT));
            let others = [
                ("OPTIONS /etcdserverpb.KV/Put".to_owned(), &[][..], ""),
                ("GET /v3/kv/put".to_owned(), &UPGRADE[..], ""),
            ];
            for (line, headers, body) in lines.into_iter().chain(others) {
                let (head, _) = http.exchange(&line, &[&page, headers].concat(), body);
                let found = (head.status(), head.header(ALLOW_ORIGIN));
                assert_eq!(found, (403, None), "{line} from {origin} at {address}");
            }
        }
        block_on_within(TIMEOUT, async {
            let secure = Http2::over(server.connect().await).await;
            for http2 in [secure, Http2::connect(&client).await, Http2::connect(&dedicated).await] {
                // This preflight request is refused even earlier, for its content type.
                let grpc = (("OPTIONS", "/etcdserverpb.KV/Put"), 415);
                for ((verb, path), status) in requests.map(|it| (it, 403)).into_iter().chain([grpc])
                {
                    let head = http::Request::builder().method(verb).header("origin", origin);
                    let response = http2.send(head.uri(format!("https://member{path}")), PUT).await;
                    let found = (response.status().as_u16(), response.headers().get(ALLOW_ORIGIN));
                    assert_eq!(found, (status, None), "{verb} {path} from {origin}");
                }
            }
        });
    }
    assert_eq!(log_line(&server.member, "of another origin")["origin"], origins[0]);

    for address in [&client, &dedicated] {
        let mut http = Http1::connect(address);
        assert!(http.call("kv/range", &[], r#"{"key": "a2V5"}"#)["kvs"].is_null());
        // A program may use any name. A browser that has cached its response may not pass it to a page.
        let (head, _) = http.exchange("POST /v3/kv/put", &["Host: any.example"], PUT);
        assert_eq!((head.status(), head.header(ALLOW_ORIGIN)), (200, None));
    }
}

#[test]
fn a_page_without_tls_needs_a_name_that_is_known_to_be_the_members() {
    let advertised = format!("--advertise-client-urls=http://db.example:{}", free_port());
    let open = member(&[&advertised, "--host-whitelist=*", "--cors=http://named.example:1"]);
    let listing = member(&["--host-whitelist=listed.example,127.0.0.1"]);
    for (member, origin, status) in [
        (&open, "http://localhost:1", 200),
        (&open, "http://10.0.0.1", 200),
        (&open, "http://[::1]", 200),
        (&open, "http://[::1]:1", 200),
        (&open, "http://DB.example:1", 200),
        (&open, "http://named.example:1", 200),
        (&listing, "http://listed.example:1", 200),
        (&open, "http://listed.example:1", 403),
        (&open, "http://localhost.example:1", 403),
        (&open, "http://127.0.0.1.example:1", 403),
        (&open, "http://a.db.example:1", 403),
    ] {
        let (_, host) = origin.split_once("://").unwrap();
        let page = [&*format!("Host: {host}"), &format!("Origin: {origin}")];
        let mut http = Http1::connect(&address_of(&member.client_url()));
        assert_eq!(http.exchange("POST /v3/kv/put", &page, PUT).0.status(), status, "{origin}");
        // Some libraries for WebSocket send the address that they dial as their origin.
        http.send("GET /v3/watch", &[&page[..], &UPGRADE].concat(), "");
        assert_eq!(http.head().status(), if status == 200 { 101 } else { status }, "{origin}");
    }
    // A page with TLS can submit a form without it. Behind a proxy that ends TLS, the browser adds a header.
    let page = ["Host: proxy.example", "Origin: https://proxy.example"];
    for (more, status) in [(&[][..], 403), (&["Sec-Fetch-Site: same-origin"], 200)] {
        let mut http = Http1::connect(&address_of(&open.client_url()));
        let (head, _) = http.exchange("POST /v3/kv/put", &[&page, more].concat(), PUT);
        assert_eq!(head.status(), status, "{more:?}");
    }
}
