//! Executes the commands of an etcd compatibility test script against a member, one at a time, and
//! formats the responses as text.

use std::collections::BTreeMap;
use std::time::Duration;

use kit::fields::{id, list, number, value};
use kit::grpc::{Client, Metadata, Method, Stream};
use kit::process::Member;
use tokio::time::{Instant, timeout};

use super::expand::expand;
use super::http;
use crate::normalize::{Normalizer, error_line};

/// A connection to a member, with the streams and tokens that the script has created.
pub struct Runner {
    url: String,
    client: Client,
    normalizer: Normalizer,
    streams: BTreeMap<String, Stream>,
    /// Auth tokens by user name.
    tokens: BTreeMap<String, String>,
}

impl Runner {
    /// Connects to `member`. `is_multi_member` is true if its cluster has other members.
    pub async fn connect(member: &Member, is_multi_member: bool) -> Runner {
        let client = Client::connect(&member.client_url()).await;
        let status = client.rpc("Maintenance.Status", "").await.unwrap();
        let normalizer = Normalizer {
            cluster_id: id(&status, "header.cluster_id"),
            member_id: id(&status, "header.member_id"),
            base_revision: 0,
            is_multi_member,
        };
        let (streams, tokens) = (BTreeMap::new(), BTreeMap::new());
        Runner { url: member.client_url(), client, normalizer, streams, tokens }
    }

    /// Starts a case: closes all streams, removes all keys and leases, and resets the base
    /// revision.
    pub async fn begin(&mut self) {
        self.streams.clear();
        let leases = self.client.rpc("Lease.LeaseLeases", "").await;
        for lease in leases.iter().flat_map(|leases| list(leases, "leases")) {
            let revoke = format!("ID: {}", number(&lease, "ID"));
            // It may have expired on its own meanwhile.
            let _ = self.client.rpc("Lease.LeaseRevoke", &revoke).await;
        }
        let everything = r#"key: "\000" range_end: "\000""#;
        match self.client.rpc("KV.DeleteRange", everything).await {
            Ok(response) => self.normalizer.base_revision = number(&response, "header.revision"),
            Err(status) => eprintln!("the store was not emptied: {status:?}"),
        }
    }

    /// The `HashKV` value, which formatted responses omit.
    pub async fn hash(&self) -> u64 {
        let response = self.client.rpc("Maintenance.HashKV", "").await.unwrap();
        value(&response, "hash").as_u32().unwrap().into()
    }

    /// Executes one command and returns the lines of its response.
    pub async fn run(&mut self, command: &str) -> Vec<String> {
        let command = expand(command, &self.normalizer);
        match timeout(TIMEOUT, self.run_expanded(&command)).await {
            Ok(lines) => lines,
            Err(_) => vec![format!("no response in {TIMEOUT:?}")],
        }
    }

    async fn run_expanded(&mut self, command: &str) -> Vec<String> {
        let mut metadata = Metadata::new();
        let mut command = command;
        while let Some(form) = command.strip_prefix("with ") {
            let (pair, rest) = form.split_once(' ').unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            metadata.push((name.to_owned(), value.to_owned()));
            command = rest;
        }
        if let Some(form) = command.strip_prefix("as ") {
            let (name, rest) = form.split_once(' ').unwrap();
            metadata.push(("token".to_owned(), self.tokens[name].clone()));
            command = rest;
        }
        let (word, rest) = command.split_once(' ').unwrap_or((command, ""));
        if word == "login" {
            return vec![self.login(rest).await];
        }
        if word.contains('.') {
            return self.call(word, rest, &metadata).await;
        }
        if word == "http" {
            return vec![http::send(&self.url, rest, &self.normalizer).await];
        }
        let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        if word == "open" {
            let stream = self.client.open(&Method::named(rest), &metadata);
            self.streams.insert(name.to_owned(), stream);
            return Vec::new();
        }
        if word == "submit" {
            self.submit(name, rest).await;
            return Vec::new();
        }
        let normalizer = self.normalizer;
        let stream = self.streams.get_mut(name).unwrap_or_else(|| panic!("{command}: not open"));
        match word {
            "send" => stream.send(rest).await,
            "half-close" => stream.half_close(),
            "drop" => drop(self.streams.remove(name)),
            "receive" => return receive(&normalizer, stream).await,
            "events" => return events(&normalizer, stream, rest.parse().unwrap()).await,
            "progress" => return progress(&normalizer, stream).await,
            "end" => return end(&normalizer, stream).await,
            _ => panic!("{command}: no such call"),
        }
        Vec::new()
    }

    /// Sends a stream's only request, and waits until the server has applied a further log entry.
    async fn submit(&mut self, name: &str, request: &str) {
        let applied = async |client: &Client| {
            number(&client.rpc("Maintenance.Status", "").await.unwrap(), "raftAppliedIndex")
        };
        let before = applied(&self.client).await;
        let stream = self.streams.get_mut(name).unwrap_or_else(|| panic!("{name}: not open"));
        stream.send(request).await;
        stream.half_close();
        while applied(&self.client).await == before {}
    }

    /// Authenticates a user, and keeps the token for the `as` prefix.
    async fn login(&mut self, words: &str) -> String {
        let (name, password) = words.split_once(' ').unwrap_or((words, ""));
        let request = format!("name: {name:?} password: {password:?}");
        match self.client.rpc("Auth.Authenticate", &request).await {
            Ok(response) => {
                let token = value(&response, "token").as_str().unwrap().to_owned();
                self.tokens.insert(name.to_owned(), token);
                "a token".to_owned()
            }
            Err(status) => error_line(&status),
        }
    }

    async fn call(&self, name: &str, text: &str, metadata: &Metadata) -> Vec<String> {
        let method = Method::named(name);
        let request = method.request(text);
        match self.client.call(&method, request, metadata).await {
            Ok(response) => self.normalizer.lines(&response),
            Err(status) => vec![error_line(&status)],
        }
    }
}

async fn receive(normalizer: &Normalizer, stream: &mut Stream) -> Vec<String> {
    match stream.receive().await {
        Some(Ok(message)) => normalizer.lines(&message),
        Some(Err(status)) => vec![error_line(&status)],
        None => vec!["end of the stream".to_owned()],
    }
}

/// Receives `count` events, ignoring message boundaries. Also reports a revision that was split
/// across messages, or a header whose revision is older than its events.
async fn events(normalizer: &Normalizer, stream: &mut Stream, count: usize) -> Vec<String> {
    let mut lines: Vec<(i64, String)> = Vec::new();
    let mut others = Vec::new();
    let mut newest: BTreeMap<i64, i64> = BTreeMap::new();
    while lines.len() < count {
        let message = match stream.receive().await {
            Some(Ok(message)) => message,
            Some(Err(status)) => return vec![error_line(&status)],
            None => return vec!["end of the stream".to_owned()],
        };
        let events = list(&message, "events");
        if events.is_empty() {
            others.extend(normalizer.lines(&message));
            continue;
        }
        let watch = number(&message, "watch_id");
        let before = newest.get(&watch).copied().unwrap_or(0);
        for event in &events {
            let revision = number(event, "kv.mod_revision");
            if revision <= before {
                others.push(format!("revision {revision} came split or twice"));
            }
            if number(&message, "header.revision") < revision {
                others.push("a header behind its events".to_owned());
            }
            newest.insert(watch, revision);
            lines.push((watch, format!("watch {watch}: {}", normalizer.inline(event).trim_end())));
        }
    }
    lines.sort_by_key(|(watch, _)| *watch);
    lines.into_iter().map(|(_, line)| line).chain(others).collect()
}

/// Repeats a progress request until it gets a response, because a member ignores it while a watch
/// is catching up.
async fn progress(normalizer: &Normalizer, stream: &mut Stream) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        stream.send("progress_request { }").await;
        if let Ok(lines) = timeout(PROGRESS_INTERVAL, receive(normalizer, stream)).await {
            return lines;
        }
    }
    vec!["no progress".to_owned()]
}

async fn end(normalizer: &Normalizer, stream: &mut Stream) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        match stream.receive().await {
            Some(Ok(message)) => lines.extend(normalizer.lines(&message)),
            Some(Err(status)) => lines.push(error_line(&status)),
            None => {
                lines.push("end of the stream".to_owned());
                return lines;
            }
        }
    }
}

/// The time allowed for one command. It is long enough for a two-second lease to expire.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The time between two progress requests.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
