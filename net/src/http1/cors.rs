//! Chooses the CORS headers of a response, which let a web page from another origin read it. HTTP/1
//! and HTTP/2 share these rules, which are etcd's.
//!
//! Invariants:
//! - An origin must equal an allowed one byte for byte.
//! - A header's value comes from the configuration, never from a request.

use std::sync::Arc;

use crate::http2::HttpFields;

/// The origins that are allowed, each with its response headers. The default allows none.
#[derive(Clone, Debug, Default)]
pub struct Cors(Arc<[(String, HttpFields)]>);

const ANY_ORIGIN: &str = "*";

impl Cors {
    /// Allows `origins`, or any origin if there are none.
    pub fn new(origins: &[String]) -> Cors {
        let allowed = |origin: &str| {
            let fields = [
                ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
                ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
                ("Access-Control-Allow-Origin", origin),
            ];
            (origin.to_owned(), fields.map(|(name, value)| (name, value.to_owned())).into())
        };
        match origins {
            [] => Cors([allowed(ANY_ORIGIN)].into()),
            origins => Cors(origins.iter().map(|origin| allowed(origin)).collect()),
        }
    }

    /// The headers for a request with this `Origin` header, which is empty if it has none.
    pub fn fields_for(&self, origin: &[u8]) -> HttpFields {
        let matches = |allowed: &str| allowed == ANY_ORIGIN || allowed.as_bytes() == origin;
        let found = self.0.iter().find(|(allowed, _)| matches(allowed));
        found.map(|(_, fields)| Arc::clone(fields)).unwrap_or_default()
    }
}
