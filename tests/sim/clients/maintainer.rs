//! A simulated client that sends maintenance requests to random members, through the JSON gateway:
//! hashes, backups and defragmentations. The first two read the whole store, so they wait for many
//! pages and resume many times. If a member has a small quota, it may also disarm that member's alarm.
//!
//! It has one request outstanding at a time, and accepts any refusal. It asks several members for
//! the hash of the same revision, and those hashes must be equal.

use std::collections::BTreeMap;

use serde_json::Value;
use shard::input::ListenerKind;

use super::session::{Client, Context, Phase, WorldRequest};
use crate::check::Violation;
use crate::coverage::Counter;
use crate::random::Random;
use crate::trace::Level;

/// A client that sends maintenance requests.
#[derive(Debug)]
pub struct Maintainer {
    random: Random,
    /// Mean time between two requests.
    mean_us: u64,
    /// The ID of the member that raises NOSPACE.
    alarmed: Option<u64>,
    /// When the next request begins, whether or not the last one has ended.
    next_us: u64,
    /// The last part of the path of the current request.
    method: &'static str,
    /// The revision whose hash is requested.
    revision: i64,
    /// The response so far, if the request is for that hash.
    response: Vec<u8>,
    /// The first hash received for each compact revision and hashed revision.
    hashes: BTreeMap<(String, String), String>,
    violation: Option<Violation>,
}

impl Maintainer {
    /// A client that sends a request about every `mean_us`.
    pub fn new(random: Random, mean_us: u64, alarmed: Option<u64>) -> Maintainer {
        Maintainer {
            random,
            mean_us,
            alarmed,
            next_us: mean_us,
            method: HASH_KV,
            revision: 0,
            response: Vec::new(),
            hashes: BTreeMap::new(),
            violation: None,
        }
    }

    /// Checks the hashes that the client has received.
    ///
    /// # Errors
    /// Two hashes of the same revisions differ.
    pub fn check(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn on_hash(&mut self, body: &Value, context: &mut Context<'_>) {
        let [compacted, revision, hash] =
            ["compact_revision", "hash_revision", "hash"].map(|name| body[name].to_string());
        let Some(known) = self.hashes.insert((compacted, revision), hash.clone()) else { return };
        context.coverage.add(Counter::HashCompared);
        if known != hash {
            let what = format!("HashKV returned {body}, but earlier the hash {known}");
            self.violation.get_or_insert(Violation::new("hashes", what));
        }
    }
}

impl Client for Maintainer {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if self.next_us <= context.now_us {
            requests.push(WorldRequest::HangUp);
            if Phase::Calm < context.phase {
                return;
            }
            let member = context.random_member(&mut self.random);
            requests.push(WorldRequest::Connect(member, ListenerKind::Client));
            self.next_us = context.now_us + self.random.between(1, 2 * self.mean_us);
        }
        requests.push(WorldRequest::Wake(self.next_us));
    }

    fn on_connected(
        &mut self,
        _number: u64,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let disarmed = self.alarmed.filter(|_| self.random.chance(400));
        self.method = if disarmed.is_some() { "alarm" } else { *self.random.pick(&METHODS) };
        if self.revision == 0 || self.random.chance(200) {
            self.revision = context.seen.revision;
        }
        self.response.clear();
        let body = match (self.method, disarmed) {
            (HASH_KV, _) => format!("{{\"revision\":{}}}", self.revision),
            (_, Some(id)) => format!(r#"{{"action":2,"alarm":1,"memberID":{id}}}"#),
            _ => "{}".to_string(),
        };
        let (method, size) = (self.method, body.len());
        context.trace.log(Level::Calls, context.now_us, || format!("{method} {body} is sent"));
        context.coverage.add(Counter::MaintenanceRequest);
        let request = format!(
            "POST /v3/maintenance/{method} HTTP/1.1\r\nHost: member\r\n\
             Content-Length: {size}\r\n\r\n{body}"
        );
        requests.push(WorldRequest::Send(request.into_bytes()));
    }

    fn on_bytes(&mut self, bytes: &[u8], context: &mut Context<'_>, _: &mut Vec<WorldRequest>) {
        if self.method != HASH_KV {
            return;
        }
        self.response.extend_from_slice(bytes);
        let response = String::from_utf8_lossy(&self.response);
        let body = response.strip_prefix("HTTP/1.1 200").and_then(|it| it.split_once("\r\n\r\n"));
        if let Some(body) = body.and_then(|(_, body)| serde_json::from_str(body).ok()) {
            self.response.clear();
            self.on_hash(&body, context);
        }
    }

    fn on_broken(&mut self, _: &mut Context<'_>, _: &mut Vec<WorldRequest>) {}
}

const HASH_KV: &str = "hashkv";
/// Each request is one of these.
const METHODS: [&str; 8] =
    [HASH_KV, HASH_KV, HASH_KV, HASH_KV, "hash", "status", "snapshot", "defragment"];
