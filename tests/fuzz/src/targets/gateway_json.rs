//! Fuzzes the JSON gateway's translation between JSON and protobuf, in both directions.
//!
//! Input: a byte that selects the method, then a body. The body is read once as JSON requests and
//! once as a protobuf response.
//!
//! Invariants:
//! - serde_json accepts the syntax of every UTF-8 request that the gateway accepts.
//! - A translated request is well-formed protobuf.
//! - Every response and error that the gateway writes is valid JSON.

#![no_main]

use corestone_fuzz::Input;
use net::etcd::{json, method::Method};
use serde::de::IgnoredAny;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    let method = Method::ALL[usize::from(input.byte()) % Method::ALL.len()];
    translate_requests(method, input.0);
    let mut response = Vec::new();
    if json::write_stream_response(&mut response, method, input.0).is_ok() {
        serde_json::from_slice::<serde_json::Value>(&response).expect("a response is JSON");
    }
});

fn translate_requests(method: Method, mut body: &[u8]) {
    loop {
        let mut out = Vec::new();
        match json::next_request(method, body, &mut out) {
            Ok(None) => return,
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
                return assert_eq!(error["message"], *status.message);
            }
        }
    }
}
