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

const ALLOW_HEADERS: &str = "Access-Control-Allow-Headers";

impl Cors {
    /// Stands for all origins.
    pub const ANY_ORIGIN: &str = "*";

    /// Allows `origins`.
    pub fn new(origins: &[String]) -> Cors {
        Cors::with_fields(origins, &[(ALLOW_HEADERS, "accept, content-type, authorization")])
    }

    /// Like [`Cors::new`], but also lets the web console of another member select a keyspace, and poll
    /// without a preflight request each time.
    pub fn for_console(origins: &[String]) -> Cors {
        let headers = "accept, content-type, authorization, corestone-keyspace";
        Cors::with_fields(origins, &[(ALLOW_HEADERS, headers), ("Access-Control-Max-Age", "600")])
    }

    fn with_fields(origins: &[String], first: &[(&'static str, &str)]) -> Cors {
        let allowed = |origin: &str| {
            let last = [
                ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
                ("Access-Control-Allow-Origin", origin),
            ];
            let fields = first.iter().copied().chain(last);
            (origin.to_owned(), fields.map(|(name, value)| (name, value.to_owned())).collect())
        };
        Cors(origins.iter().map(|origin| allowed(origin)).collect())
    }

    /// The headers for a request with this `Origin` header, which is empty if it has none.
    pub fn fields_for(&self, origin: &[u8]) -> HttpFields {
        let matches = |allowed: &str| allowed == Cors::ANY_ORIGIN || allowed.as_bytes() == origin;
        let found = self.0.iter().find(|(allowed, _)| matches(allowed));
        found.map(|(_, fields)| Arc::clone(fields)).unwrap_or_default()
    }
}
