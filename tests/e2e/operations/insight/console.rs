//! Tests how a member serves the console's files, and what the console may ask of it.

use kit::runtime::block_on_within;
use kit::tool::{Tool, member};
use kit::wait::{TIMEOUT, Wait};
use serde_json::json;

use super::{connect, enable_auth, log_in};
use crate::http::clients::{CORESTONE, Http2, WithTls, body_of};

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
fn another_members_console_may_ask_only_for_state_and_load() {
    let member = member(&["--enable-console"]);
    let (mut http, url) = (connect(&member), member.client_url());
    let (_, port) = url.rsplit_once(':').unwrap();
    Wait::up_to(TIMEOUT).until("the member's URL in the page's policy", || {
        let (head, _) = http.exchange("GET /ui/", &["Host: member"], "");
        head.header(POLICY).unwrap().contains(&url).then_some(())
    });
    for (origin, is_console) in [
        (url.clone(), true),
        (format!("http://localhost:{port}"), true),
        (format!("http://other.example:{port}"), false),
        ("http://localhost:1".to_owned(), false),
    ] {
        let page = ["Host: member", &format!("Origin: {origin}")];
        for path in ["maintenance/status", "insight/overview", "insight/top", "kv/range"] {
            for verb in ["OPTIONS", "POST"] {
                let (head, _) = http.exchange(&format!("{verb} /v3/{path}"), &page, "{}");
                let allowed = head.header("access-control-allow-headers");
                let found = (head.status(), allowed.map(|it| it.contains("corestone-keyspace")));
                let is_served = is_console && path != "kv/range";
                let expected = if is_served { (200, Some(true)) } else { (403, None) };
                assert_eq!(found, expected, "{verb} {path} from {origin}");
            }
        }
    }
}

#[test]
fn the_metrics_of_one_keyspace_name_no_other() {
    let member = member(&[]);
    for name in ["orders", "orders-eu"] {
        Tool::ctl(&member).ok(&format!("keyspace create {name}"));
    }
    let mut http = connect(&member);
    let mut get = |path: &str| http.exchange(&format!("GET {path}"), &["Host: member"], "").1;
    Wait::up_to(TIMEOUT).until("the metrics of both", || {
        let all = get("/metrics");
        ["\"orders\"", "\"orders-eu\""].iter().all(|name| all.contains(name)).then_some(())
    });
    let own = get("/metrics?keyspace=orders");
    assert!(own.contains("keyspace=\"orders\"") && own.contains("\netcd_server_has_leader 1\n"));
    assert!(!own.contains("orders-eu") && !own.contains("\"default\""), "{own}");
}

#[test]
fn a_logout_ends_a_token_in_a_read_only_keyspace_and_is_audited() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("audit.log");
    let member = member(&[&format!("--audit-log={}", log.display())]);
    let [root, _] = enable_auth(&Tool::ctl(&member));
    root.ok("keyspace create orders");
    root.ok("keyspace update orders --state=read-only");
    let (mut http, keyspace) = (connect(&member), "corestone-keyspace: orders");
    let login = r#"{"name": "root", "password": "root-secret"}"#;
    let token = http.call("auth/authenticate", &[keyspace], login)["token"].take();
    let headers =
        ["Host: member", keyspace, &format!("Authorization: {}", token.as_str().unwrap())];
    assert_eq!(http.call("insight/overview", &headers[1..], "{}")["keyspace"], "orders");
    http.call("insight/logout", &headers[1..], &json!({"token": token}).to_string());
    assert_eq!(http.exchange("POST /v3/insight/overview", &headers, "{}").0.status(), 401);
    let lines = Wait::up_to(TIMEOUT).until("the logout's line", || {
        Some(std::fs::read_to_string(&log).unwrap()).filter(|it| it.contains("\"logout\""))
    });
    assert!(!lines.contains(token.as_str().unwrap()), "{lines}");
}

#[test]
fn a_signed_token_ends_with_its_password_and_not_by_a_logout() {
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, [b'k'; 64]).unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.path().display());
    let member = member(&[&flag]);
    enable_auth(&Tool::ctl(&member));
    let mut http = connect(&member);
    let header = log_in(&mut http, "alice");
    let request = json!({"token": header.split_once(' ').unwrap().1}).to_string();
    let (_, refusal) =
        http.exchange("POST /v3/insight/logout", &["Host: member", &header], &request);
    assert!(refusal.contains("stays valid until it expires"), "{refusal}");
    let root = log_in(&mut http, "root");
    http.call("auth/user/changepw", &[&root], r#"{"name": "alice", "password": "another"}"#);
    for path in ["overview", "top", "usage"] {
        let (_, refusal) =
            http.exchange(&format!("POST /v3/insight/{path}"), &["Host: member", &header], "{}");
        assert!(refusal.contains("revision of auth store is old"), "{path}: {refusal}");
    }
}
