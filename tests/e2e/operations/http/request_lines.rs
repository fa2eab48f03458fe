//! Tests the log lines about slow requests and failed logins, for gRPC, the JSON gateway and the
//! binary protocol.

use corestone_client::{Client, Credentials, Options};
use kit::process::Member;
use kit::runtime::block_on_within;
use kit::tool::binary_endpoint;
use kit::wait::TIMEOUT;
use net::etcd::proto::etcdserverpb as pb;
use prost::Message;
use serde_json::{Value, json};
use shard::placement::OWNER_CONNECTIONS_FIRST;

use super::clients::{CORESTONE, Http1, Http2, address_of, log_line};

const ROOT: &str = r#"{"name":"root","password":"root-secret"}"#;
/// Every write is slow. A test must make at most ten requests, or the rate limit may hide a line.
const ALL_ARE_SLOW: &str = "--warning-unary-request-duration=1us";

fn enable_auth(http: &mut Http1) {
    http.call("auth/user/add", &[], ROOT);
    http.call("auth/user/grant", &[], r#"{"user":"root","role":"root"}"#);
    http.call("auth/enable", &[], "{}");
}

fn binary_options(member: &Member, user: &str, password: &str) -> Options {
    let mut options = Options::new([binary_endpoint(member)]);
    options.credentials = Some(Credentials { name: user.into(), password: password.into() });
    options
}

fn assert_fields(line: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&line[name], value, "{name} in {line}");
    }
    assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
}

#[test]
fn a_slow_request_names_its_client_user_key_and_sizes() {
    let member = Member::start(&CORESTONE, &[ALL_ARE_SLOW, "--bcrypt-cost=4", "--cores=2"]);
    let address = address_of(&member.client_url());
    let mut http = Http1::connect(&address);
    enable_auth(&mut http);
    let token = http.call("auth/authenticate", &[], ROOT)["token"].as_str().unwrap().to_owned();
    let authorization = format!("Authorization: {token}");
    http.call("kv/put", &[&authorization], r#"{"key":"anNvbg==","value":"dmFsdWU="}"#);
    let expected = json!({
        "msg": "request stats", "api": "gateway", "user": "root", "remote": http.local_address(),
        "response type": "/etcdserverpb.KV/Put", "request count": 1, "request size": 13,
        "request content": r#"key:"json" value_size:5"#,
    });
    assert_fields(&log_line(&member, r#"key:\"json"#), &expected);

    // Later connections go to the core that has no store, and so knows no tokens.
    let _idle: Vec<_> = (0..OWNER_CONNECTIONS_FIRST).map(|_| Http1::connect(&address)).collect();
    block_on_within(TIMEOUT, async {
        let request = pb::DeleteRangeRequest {
            key: "a\n\x1b".into(),
            range_end: "z".repeat(500).into(),
            prev_kv: true,
        };
        let response =
            Http2::connect(&address).await.grpc("KV/DeleteRange", &token, &request).await;
        let expected = json!({
            "api": "grpc", "user": "root", "request size": request.encoded_len(),
            "response size": response.unwrap(), "response count": 1,
            "request content": format!(r#"key:"a\n\x1b" range_end:"{}"..."#, "z".repeat(125)),
        });
        assert_fields(&log_line(&member, "KV/DeleteRange"), &expected);

        let client = Client::connect_with(binary_options(&member, "root", "root-secret")).await;
        client.unwrap().put("wire", "value-secret").await.unwrap();
        let expected = json!({
            "api": "binary", "user": "root", "request size": 24 + 16, "response size": 32 + 24,
            "request content": r#"key:"wire" value_size:12"#,
        });
        assert_fields(&log_line(&member, r#"key:\"wire"#), &expected);
    });
    assert!(!member.log().contains("-secret") && !member.log().contains(&token));
}

#[test]
fn a_failed_login_names_its_client_and_user() {
    let member = Member::start(&CORESTONE, &["--bcrypt-cost=4"]);
    let address = address_of(&member.client_url());
    let mut http = Http1::connect(&address);
    let mut log_in = |body| {
        let (head, _) = http.exchange("POST /v3/auth/authenticate", &["Host: member"], body);
        head.status()
    };
    assert_eq!(log_in(r#"{"name":"too-early"}"#), 400);
    enable_auth(&mut Http1::connect(&address));
    assert_eq!(log_in(ROOT), 200);
    assert_eq!(log_in(r#"{"name":"root","password":"wrong-secret"}"#), 400);
    block_on_within(TIMEOUT, async {
        let request = pb::AuthenticateRequest { name: "ann\n".into(), password: "a-secret".into() };
        Http2::connect(&address).await.grpc("Auth/Authenticate", "", &request).await.unwrap_err();
        assert!(Client::connect_with(binary_options(&member, "bob", "b-secret")).await.is_err());
    });
    for (api, user) in [("gateway", "root"), ("grpc", "ann\n"), ("binary", "bob")] {
        let line = log_line(&member, &format!(r#""user":{},"api":"{api}""#, json!(user)));
        assert_fields(&line, &json!({ "msg": "invalid authentication was requested" }));
    }
    let first = log_line(&member, "invalid authentication was requested");
    assert_fields(&first, &json!({ "user": "root", "remote": http.local_address() }));
    assert!(!member.log().contains("-secret"));
}
