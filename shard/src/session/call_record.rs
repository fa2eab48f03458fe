//! Keeps what the log needs to know about a request in progress, in case it turns out to be slow or
//! a failed login: its sizes and the start of its key.
//!
//! Invariants:
//! - Keeping a record allocates nothing unless the request is slow. Text is formatted only for a line
//!   that is logged.
//! - A record holds no value, password or token.

use std::fmt::Write;

use api::keyspace::GroupKey;
use api::{PutRequest, RequestOp, Response, TxnRequest};
use net::etcd::method::Method;
use serde_json::json;

use crate::call::{Outcome, Unavailable, Waits};
use crate::ids::ConnectionId;

/// The bytes of a request's key and range end together that are kept.
const KEPT_BYTES_MAX: usize = 128;

/// The way in which a request reached the member.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Api {
    Grpc,
    Gateway,
    Binary,
}

/// What is known about one request.
#[derive(Debug)]
pub(crate) struct CallRecord {
    pub connection: ConnectionId,
    pub method: Method,
    /// The group that the request was sent to.
    pub group: GroupKey,
    pub begun_us: u64,
    /// The size of the encoded request.
    pub request_bytes: usize,
    /// The size of the encoded response.
    pub response_bytes: usize,
    /// What it waited for in its replica, if that took long.
    pub waits: Option<Box<Waits>>,
    /// A limit of the operator has refused it, which the replica logs.
    pub is_limited: bool,
    api: Api,
    /// The number of operations, which for a transaction is that of the branch that ran.
    request_count: u32,
    /// The number of keys that matched or were deleted.
    response_count: i64,
    /// The full sizes of the request's key, range end and value.
    key_bytes: u32,
    range_end_bytes: u32,
    value_bytes: u32,
    /// As much as fits of the key and then of the range end.
    kept: [u8; KEPT_BYTES_MAX],
}

impl CallRecord {
    #[inline]
    pub fn new(api: Api, connection: ConnectionId, method: Method, now_us: u64) -> CallRecord {
        CallRecord {
            connection,
            method,
            group: GroupKey::OWN,
            begun_us: now_us,
            request_bytes: 0,
            response_bytes: 0,
            waits: None,
            is_limited: false,
            api,
            request_count: 0,
            response_count: 0,
            key_bytes: 0,
            range_end_bytes: 0,
            value_bytes: 0,
            kept: [0; KEPT_BYTES_MAX],
        }
    }

    /// Records the keys that the request is about.
    #[inline]
    pub fn on_keys(&mut self, key: &[u8], range_end: &[u8]) {
        (self.key_bytes, self.range_end_bytes) = (key.len() as u32, range_end.len() as u32);
        let (key_bytes, range_end_bytes) = self.kept_sizes();
        self.kept[..key_bytes].copy_from_slice(&key[..key_bytes]);
        if 0 < range_end_bytes {
            self.kept[key_bytes..][..range_end_bytes]
                .copy_from_slice(&range_end[..range_end_bytes]);
        }
    }

    #[inline]
    pub fn on_put(&mut self, put: &PutRequest<'_>) {
        self.on_keys(put.key, &[]);
        (self.request_count, self.value_bytes) = (1, put.value.len() as u32);
    }

    /// Records the keys of a transaction's first operation, or else of its first comparison.
    pub fn on_txn(&mut self, txn: &TxnRequest<'_>) {
        match (txn.success.first().or(txn.failure.first()), txn.compare.first()) {
            (Some(RequestOp::Range(range)), _) => self.on_keys(range.key, range.range_end),
            (Some(RequestOp::Put(put)), _) => self.on_put(put),
            (Some(RequestOp::DeleteRange(delete)), _) => self.on_keys(delete.key, delete.range_end),
            (Some(RequestOp::Txn(inner)), _) => self.on_txn(inner),
            (None, Some(compare)) => self.on_keys(compare.key, compare.range_end),
            (None, None) => {}
        }
        self.request_count = txn.success.len() as u32;
    }

    /// Records the user who is logging in.
    pub fn on_login(&mut self, user: &str) {
        self.on_keys(user.as_bytes(), &[]);
    }

    /// Records the counts that only the result shows.
    #[inline]
    pub fn on_outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Range(Ok(range)) => self.response_count = range.count,
            Outcome::Applied(Response::DeleteRange(delete)) => self.response_count = delete.deleted,
            Outcome::ReadTxn(Ok(txn)) | Outcome::Applied(Response::Txn(txn)) => {
                self.request_count = txn.responses.len() as u32;
            }
            Outcome::Applied(Response::Extended(it)) => {
                self.request_count = it.txn.responses.len() as u32
            }
            Outcome::Failed(Unavailable::Limited) => self.is_limited = true,
            _ => {}
        }
    }

    /// The user who is logging in, if the request is a login.
    pub fn login_user(&self) -> Option<String> {
        let kept = &self.kept[..self.kept_sizes().0];
        let name = || String::from_utf8_lossy(kept) + ellipsis(kept, self.key_bytes);
        (self.method == Method::Authenticate).then(|| name().into_owned())
    }

    /// The start of the request's first key; empty if it has none.
    pub fn key(&self) -> &[u8] {
        if self.method == Method::Authenticate { &[] } else { &self.kept[..self.kept_sizes().0] }
    }

    /// The name of the API in log lines.
    pub fn api_name(&self) -> &'static str {
        match self.api {
            Api::Grpc => "grpc",
            Api::Gateway => "gateway",
            Api::Binary => "binary",
        }
    }

    /// The fields that describe the request and the response, under etcd's names.
    pub fn fields(&self) -> [(&'static str, serde_json::Value); 6] {
        [
            ("response type", json!(self.method.path())),
            ("request count", json!(self.request_count)),
            ("request size", json!(self.request_bytes)),
            ("response count", json!(self.response_count)),
            ("response size", json!(self.response_bytes)),
            ("request content", json!(self.content())),
        ]
    }

    /// The request in protobuf's text format, with the size of a value in place of the value.
    fn content(&self) -> String {
        let mut text = String::new();
        let (key_bytes, range_end_bytes) = self.kept_sizes();
        let (key, rest) = self.kept.split_at(key_bytes);
        let key_name = if self.method == Method::Authenticate { "name" } else { "key" };
        for (name, kept, size_bytes) in [
            (key_name, key, self.key_bytes),
            ("range_end", &rest[..range_end_bytes], self.range_end_bytes),
        ] {
            if 0 < size_bytes {
                // The logger would take what precedes an `@` for a password, and hide it.
                let shown = kept.escape_ascii().to_string().replace('@', r"\x40");
                let more = ellipsis(kept, size_bytes);
                write!(text, " {name}:\"{shown}\"{more}").expect("writing to a String cannot fail");
            }
        }
        if 0 < self.value_bytes {
            write!(text, " value_size:{}", self.value_bytes)
                .expect("writing to a String cannot fail");
        }
        text.trim_start().to_owned()
    }

    /// How many bytes of the key and of the range end are kept.
    #[inline]
    fn kept_sizes(&self) -> (usize, usize) {
        let key_bytes = KEPT_BYTES_MAX.min(self.key_bytes as usize);
        (key_bytes, (KEPT_BYTES_MAX - key_bytes).min(self.range_end_bytes as usize))
    }
}

/// The mark that follows a text of `size_bytes` of which only `kept` is shown.
fn ellipsis(kept: &[u8], size_bytes: u32) -> &'static str {
    if kept.len() < size_bytes as usize { "..." } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> CallRecord {
        CallRecord::new(Api::Grpc, ConnectionId(1), Method::Range, 0)
    }

    #[test]
    fn keys_are_escaped_and_truncated() {
        let mut record = record();
        record.on_keys(b"a\"\n\x1b\xff@", b"\0");
        assert_eq!(record.content(), r#"key:"a\"\n\x1b\xff\x40" range_end:"\x00""#);
        let long = "k".repeat(KEPT_BYTES_MAX - 2);
        record.on_keys(long.as_bytes(), b"end");
        assert_eq!(record.content(), format!(r#"key:"{long}" range_end:"en"..."#));
        record.on_keys(format!("{long}123").as_bytes(), b"");
        assert_eq!(record.content(), format!(r#"key:"{long}12"..."#));
    }

    #[test]
    fn a_transaction_shows_its_first_key_and_no_value() {
        let put = RequestOp::Put(PutRequest { key: b"k", value: b"secret", ..Default::default() });
        let inner = TxnRequest { failure: vec![put], ..Default::default() };
        let mut record = record();
        record
            .on_txn(&TxnRequest { success: vec![RequestOp::Txn(inner); 3], ..Default::default() });
        assert_eq!(
            (record.content().as_str(), record.request_count),
            (r#"key:"k" value_size:6"#, 3)
        );
    }
}
