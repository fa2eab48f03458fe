//! Fuzzes the JSON gateway's translation between JSON and protobuf, in both directions.
//!
//! Input: a byte that selects the method, then a body. The body is read once as JSON requests and
//! once as a protobuf response.
//!
//! Invariants:
//! - serde_json accepts the syntax of every UTF-8 request that the gateway accepts.
//! - A translated request is well-formed protobuf.
//! - Every response and error that the gateway writes is valid JSON.

use net::etcd::{json, method::Method};
use serde::de::IgnoredAny;

use crate::input::Input;

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let method = Method::ALL[usize::from(input.byte()) % Method::ALL.len()];
    let is_request = translate_requests(method, input.0);
    let mut response = Vec::new();
    let is_response = json::write_stream_response(&mut response, method, input.0).is_ok();
    if is_response {
        serde_json::from_slice::<serde_json::Value>(&response).expect("a response is JSON");
    }
    is_request || is_response
}

fn translate_requests(method: Method, mut body: &[u8]) -> bool {
    loop {
        let mut out = Vec::new();
        match json::next_request(method, body, &mut out) {
            Ok(None) => return true,
            Ok(Some(size)) => {
                let (request, rest) = body.split_at(size);
                if let Ok(text) = str::from_utf8(request) {
                    serde_json::from_str::<IgnoredAny>(text).expect("an accepted request is JSON");
                }
                <() as prost::Message>::decode(&out[..]).expect("the translation is protobuf");
                body = rest;
            }
            Err(status) => {
                out.clear();
                json::write_error(&mut out, &status);
                let error: serde_json::Value = serde_json::from_slice(&out).expect("valid JSON");
                assert_eq!(error["message"], *status.message);
                return false;
            }
        }
    }
}

pub const REQUESTS: [(Method, &str); 13] = [
    (Method::Range, r#"{"key":"YQ==","range_end":"Yg==","limit":1e1,"sortOrder":"DESCEND"}"#),
    (Method::Put, r#"{"key":"YQ==","value":"dg","lease":"7","x":[null,{"\ud83d\ude00":-1.5}]}"#),
    (Method::DeleteRange, r#"{"key":"YQ==","range_end":"AA==","prev_kv":true}"#),
    (Method::LeaseGrant, r#"{"TTL":5,"ID":"-1"}"#),
    (Method::MemberAdd, r#"{"peerURLs":["http://h:1"],"isLearner":false}"#),
    (Method::Watch, r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {}"#),
    (
        Method::Txn,
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":3}],
        "success":[{"request_put":{"key":"YQ=="}},{"request_range":{"key":"YQ=="}},
        {"request_txn":{"success":[{"request_put":{"key":"Yg=="}}],
        "failure":[{"request_delete_range":{"key":"Yg==","range_end":"Yw=="}}]}}]}"#,
    ),
    (Method::Add, r#"{"key":"bg==","delta":"-1","min":0,"max":"9"}"#),
    (Method::Append, r#"{"prefix":"cS8=","value":"dg==","lease":7}"#),
    (Method::Claim, r#"{"prefix":"cS8=","marks":"bS8=","limit":2,"lease":7,"start":"cS8x"}"#),
    (Method::PutWithTtl, r#"{"key":"dA==","value":"dg==","TTL":5,"if_absent":true}"#),
    (
        Method::List,
        r#"{"prefix":"YS8=","delimiter":"Ojo=","start":"YS9i","end":"YS95","limit":2,"revision":3,
        "serializable":true,"keysOnly":true}"#,
    ),
    (
        Method::ExtendedTxn,
        r#"{"compare":[{"key":"YQ==","target":"CREATE","create_revision":0}],
        "success":[{"request_add":{"key":"bg==","delta":1,"max":0}},{"request_put":{"key":"YQ=="}},
        {"request_append":{"prefix":"cS8="}},{"request_txn":{"success":[{"request_put":{"key":"Yg=="}}]}}],
        "failure":[{"request_put_with_ttl":{"key":"dA==","TTL":5}},{"request_range":{"key":"YQ=="}}]}"#,
    ),
];

pub fn seeds() -> Vec<Vec<u8>> {
    let seed = |method, body: &[u8]| {
        let selector = Method::ALL.iter().position(|it| *it == method).expect("listed") as u8;
        [&[selector], body].concat()
    };
    // Responses: one with a key, one with computed puts, and for each method one with only a header.
    let mut seeds = vec![seed(Method::Range, b"\x12\x08\x0a\x01k\x10\x02\x2a\x01v\x18\x01")];
    seeds.push(seed(
        Method::ExtendedTxn,
        b"\x10\x01\x22\x02\x10\x00\x22\x03\x1a\x01k\x22\x04\x20\x07\x28\x05",
    ));
    for (method, text) in REQUESTS {
        seeds.extend([seed(method, text.as_bytes()), seed(method, b"\x0a\x02\x18\x05")]);
    }
    seeds
}
