//! A simulated client that turns authentication in the default keyspace on and off again, through the
//! JSON gateway, so that some keyspaces are created while it is on.
//!
//! It repeats each request until that has succeeded. After the faults it keeps turning authentication
//! off, since a request to turn it on may still be on its way.

use serde_json::{Value, json};
use shard::input::ListenerKind;

use super::protocol::{PASSWORD, USER};
use super::session::{Client, Context, Phase, WorldRequest};
use crate::random::Random;
use crate::trace::Level;

/// The requests, in their order. The last three repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    AddUser,
    GrantRole,
    Enable,
    LogIn,
    Disable,
}

/// A client that turns authentication on and off.
#[derive(Debug)]
pub struct AuthSwitch {
    random: Random,
    step: Step,
    /// When the next connection begins, whether or not the last request has ended.
    next_us: u64,
    response: Vec<u8>,
}

impl AuthSwitch {
    /// A client that has not added the root user yet.
    pub fn new(random: Random) -> AuthSwitch {
        AuthSwitch { random, step: Step::AddUser, next_us: 0, response: Vec::new() }
    }

    fn send(&mut self, token: Option<&str>, requests: &mut Vec<WorldRequest>) {
        let login = json!({"name": USER, "password": PASSWORD});
        let (path, body) = match self.step {
            Step::AddUser => ("user/add", login),
            Step::GrantRole => ("user/grant", json!({"user": USER, "role": USER})),
            Step::Enable => ("enable", json!({})),
            Step::LogIn => ("authenticate", login),
            Step::Disable => ("disable", json!({})),
        };
        let (body, token) = (body.to_string(), token.map(|it| format!("Authorization: {it}\r\n")));
        let (size, token) = (body.len(), token.unwrap_or_default());
        let request = format!(
            "POST /v3/auth/{path} HTTP/1.1\r\nHost: member\r\n{token}\
             Content-Length: {size}\r\n\r\n{body}"
        );
        self.response.clear();
        requests.push(WorldRequest::Send(request.into_bytes()));
    }

    fn on_response(
        &mut self,
        body: &Value,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let (step, error) = (self.step, body["message"].as_str());
        context.trace.log(Level::Faults, context.now_us, || format!("{step:?} got {error:?}"));
        let mut pause_us = RETRY_US;
        self.step = match (step, error) {
            (Step::AddUser, None | Some(USER_EXISTS)) => Step::GrantRole,
            (Step::GrantRole, None) => Step::Enable,
            (Step::Enable, None) => {
                context.keyspaces.protected_since_us = Some(context.now_us);
                pause_us = ON_US_MAX;
                Step::LogIn
            }
            // An earlier request, whose response was lost, has turned it on.
            (Step::Enable, Some(USER_EMPTY)) => Step::LogIn,
            (Step::LogIn, None) => {
                self.step = Step::Disable;
                context.keyspaces.protected_since_us = None;
                return self.send(body["token"].as_str(), requests);
            }
            (Step::LogIn, Some(NOT_ENABLED)) | (Step::Disable, None) => {
                pause_us = OFF_US_MAX;
                Step::Enable
            }
            (step, _) => step,
        };
        self.reconnect(pause_us, context, requests);
    }

    fn reconnect(&mut self, us_max: u64, context: &Context<'_>, requests: &mut Vec<WorldRequest>) {
        let us_max = if context.phase == Phase::Faults { us_max } else { RETRY_US };
        self.next_us = context.now_us + self.random.between(1, us_max);
        requests.extend([WorldRequest::HangUp, WorldRequest::Wake(self.next_us)]);
    }
}

impl Client for AuthSwitch {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if self.next_us <= context.now_us {
            requests.push(WorldRequest::HangUp);
            if Phase::Calm < context.phase {
                return;
            }
            let member = context.random_member(&mut self.random);
            requests.push(WorldRequest::Connect(member, ListenerKind::Client));
            self.next_us = context.now_us + TIMEOUT_US;
        }
        requests.push(WorldRequest::Wake(self.next_us));
    }

    fn on_connected(
        &mut self,
        _: u64,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        // A token is valid only on the member that issued it.
        if self.step == Step::Disable
            || (self.step == Step::Enable && Phase::Faults < context.phase)
        {
            self.step = Step::LogIn;
        }
        self.send(None, requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        self.response.extend_from_slice(bytes);
        let response = String::from_utf8_lossy(&self.response);
        let body = response.split_once("\r\n\r\n").map(|(_, body)| serde_json::from_str(body));
        if let Some(Ok(body)) = body {
            self.on_response(&body, context, requests);
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.reconnect(RETRY_US, context, requests);
    }
}

const USER_EXISTS: &str = "etcdserver: user name already exists";
const USER_EMPTY: &str = "etcdserver: user name is empty";
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
/// The longest times for which authentication stays on and off during the faults.
const ON_US_MAX: u64 = 3_000_000;
const OFF_US_MAX: u64 = 2_000_000;
/// The longest pause before the next request otherwise.
const RETRY_US: u64 = 200_000;
/// After this long, a connection and its request are given up.
const TIMEOUT_US: u64 = 1_500_000;
