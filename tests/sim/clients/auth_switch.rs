//! A simulated client that turns authentication in the default keyspace on and off again and changes root's
//! password, through the JSON gateway. As soon as a change has succeeded, it tries what that must have ended in
//! another keyspace, at any member.
//!
//! It repeats each request until that has succeeded. After the faults it keeps turning authentication
//! off, since a request to turn it on may still be on its way.

use serde_json::{Value, json};
use shard::effect::PasswordJob;
use shard::input::ListenerKind;

use super::protocol::{PASSWORD, USER};
use super::session::{Client, Context, Phase, WorldRequest};
use crate::coverage::Counter;
use crate::member::fake_hash;
use crate::random::Random;
use crate::trace::Level;

/// The requests, in their order. All but the first two repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    AddUser,
    GrantRole,
    Enable,
    /// This and the other probes must fail.
    ProbeAnonymously,
    LogInToKeyspace,
    LogIn,
    ChangePassword,
    ProbeToken,
    ProbePassword,
    Disable,
}

/// Lets [`PASSWORD`] match each password that the switch sets, so that the other clients need not follow it.
pub fn with_any_password(job: PasswordJob) -> PasswordJob {
    match job {
        PasswordJob::Compare { password, password_hash }
            if password == PASSWORD && password_hash.starts_with(&fake_hash(PASSWORD)) =>
        {
            PasswordJob::Compare { password, password_hash: fake_hash(PASSWORD) }
        }
        job => job,
    }
}

/// A client that turns authentication on and off.
#[derive(Debug)]
pub struct AuthSwitch {
    random: Random,
    step: Step,
    /// When the next connection begins, whether or not the last request has ended.
    next_us: u64,
    response: Vec<u8>,
    /// The keyspace of the probes, and a token from before the change of the password.
    target: String,
    old_token: Option<String>,
    /// The number of the last password that it has sent, and of the last two that it has certainly set.
    sent: u32,
    set: [Option<u32>; 2],
}

impl AuthSwitch {
    /// A client that has not added the root user yet.
    pub fn new(random: Random) -> AuthSwitch {
        let (next_us, response, target, old_token, sent, set) = Default::default();
        AuthSwitch { random, step: Step::AddUser, next_us, response, target, old_token, sent, set }
    }

    /// Chooses the first shard of a keyspace that the cluster protects. With `inherits`, its root must have the
    /// cluster's password.
    fn choose_target(&mut self, context: &Context<'_>, inherits: bool) -> bool {
        let all = &*context.keyspaces;
        let candidates = Vec::from_iter(all.existing().filter(|it| {
            let is_marked = all.marked_names.contains(&it.name);
            !(is_marked
                || all.has_reused_name(it.created_index)
                || inherits && it.options.is_restored)
        }));
        let is_possible = all.is_protection_certain && !candidates.is_empty();
        if is_possible {
            self.target = format!("{}/0", self.random.pick(&candidates).name);
        }
        is_possible
    }

    /// It first gets a token of a keyspace, if one inherits the password.
    fn next_login(&mut self, context: &Context<'_>) -> Step {
        self.old_token = None;
        if self.choose_target(context, true) { Step::LogInToKeyspace } else { Step::LogIn }
    }

    fn send(&mut self, token: Option<&str>, requests: &mut Vec<WorldRequest>) {
        let login = json!({"name": USER, "password": PASSWORD});
        let numbered = |number| json!({"name": USER, "password": format!("{PASSWORD}-{number}")});
        let (default, target) = ("default", self.target.as_str());
        let (keyspace, path, body) = match self.step {
            Step::AddUser => (default, "user/add", login),
            Step::GrantRole => (default, "user/grant", json!({"user": USER, "role": USER})),
            Step::Enable => (default, "enable", json!({})),
            Step::ProbeAnonymously | Step::ProbeToken => (target, "user/list", json!({})),
            Step::LogInToKeyspace => (target, "authenticate", login),
            Step::LogIn => (default, "authenticate", login),
            Step::ChangePassword => (default, "user/changepw", numbered(self.sent)),
            Step::ProbePassword => (target, "authenticate", numbered(self.set[0].unwrap_or(0))),
            Step::Disable => (default, "disable", json!({})),
        };
        let token = token.or(self.old_token.as_deref().filter(|_| self.step == Step::ProbeToken));
        let (body, token) = (body.to_string(), token.map(|it| format!("Authorization: {it}\r\n")));
        let (size, token) = (body.len(), token.unwrap_or_default());
        let request = format!(
            "POST /v3/auth/{path} HTTP/1.1\r\nHost: member\r\ncorestone-keyspace: {keyspace}\r\n{token}\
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
                let is_probed = self.choose_target(context, false);
                pause_us = if is_probed { PROBE_US } else { ON_US_MAX };
                if is_probed { Step::ProbeAnonymously } else { self.next_login(context) }
            }
            // An earlier request, whose response was lost, has turned it on.
            (Step::Enable, Some(USER_EMPTY)) => self.next_login(context),
            // A forced start has lost the user.
            (Step::Enable | Step::GrantRole, Some(error))
                if error.contains("root user") || error == NO_USER =>
            {
                Step::AddUser
            }
            (Step::ProbeAnonymously | Step::ProbeToken | Step::ProbePassword, _) => {
                if error.is_none() && context.phase == Phase::Faults {
                    context.keyspaces.breach =
                        Some(format!("{step:?} succeeded in {}", self.target));
                }
                let is_refused = error.is_some_and(|it| REFUSALS.contains(&it));
                context.coverage.add_many(Counter::KeyspaceProtected, is_refused.into());
                if step == Step::ProbeToken {
                    pause_us = PROBE_US;
                    Step::ProbePassword
                } else {
                    pause_us = ON_US_MAX;
                    self.next_login(context)
                }
            }
            (Step::LogInToKeyspace, _) => {
                self.old_token = body["token"].as_str().map(str::to_owned);
                Step::LogIn
            }
            (Step::LogIn, None) => {
                if context.phase == Phase::Faults && self.random.chance(CHANGE_PERMILLE) {
                    (self.step, self.sent) = (Step::ChangePassword, self.sent + 1);
                } else {
                    (self.step, self.old_token) = (Step::Disable, None);
                    context.keyspaces.protected_since_us = None;
                }
                return self.send(body["token"].as_str(), requests);
            }
            (Step::ChangePassword, None) => {
                (self.set, pause_us) = ([self.set[1], Some(self.sent)], PROBE_US);
                if self.old_token.is_some() { Step::ProbeToken } else { self.next_login(context) }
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
        if matches!(self.step, Step::ChangePassword | Step::Disable)
            || (Step::Enable <= self.step && Phase::Faults < context.phase)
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
const NO_USER: &str = "etcdserver: user name not found";
const REFUSALS: [&str; 3] = [
    USER_EMPTY,
    "etcdserver: invalid auth token",
    "etcdserver: authentication failed, invalid user ID or password",
];
/// The share of logins after which it changes the password, and leaves authentication on.
const CHANGE_PERMILLE: u64 = 600;
/// The longest pause before a probe.
const PROBE_US: u64 = 100;
/// The longest times for which authentication stays on and off during the faults.
const ON_US_MAX: u64 = 3_000_000;
const OFF_US_MAX: u64 = 2_000_000;
/// The longest pause before the next request otherwise.
const RETRY_US: u64 = 200_000;
/// After this long, a connection and its request are given up.
const TIMEOUT_US: u64 = 1_500_000;
