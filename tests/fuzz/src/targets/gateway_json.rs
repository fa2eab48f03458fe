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

pub const REQUESTS: [(Method, &str); 7] = [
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
];

pub fn seeds() -> Vec<Vec<u8>> {
    let seed = |method, body: &[u8]| {
        let selector = Method::ALL.iter().position(|it| *it == method).expect("listed") as u8;
        [&[selector], body].concat()
    };
    // Responses: one with a key, and for each method one with only a header.
    let mut seeds = vec![seed(Method::Range, b"\x12\x08\x0a\x01k\x10\x02\x2a\x01v\x18\x01")];
    for (method, text) in REQUESTS {
        seeds.extend([seed(method, text.as_bytes()), seed(method, b"\x0a\x02\x18\x05")]);
    }
    seeds
}
