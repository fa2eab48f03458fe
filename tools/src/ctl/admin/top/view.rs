//! Shows one result of `corestone ctl top`, as text or as JSON. The text has rates per second, and the
//! JSON has the sums over the period.

use member::base::safe_text::{add_bytes, escaped};
use net::etcd::proto::corestonepb::{Load, SlowRequest, SlowWatcher, TopResponse};
use serde_json::{Value, json};

use crate::common::failure::Failure;
use crate::common::size::human_size;
use crate::ctl::admin::columns::{align, share};

pub(super) struct View {
    pub top: TopResponse,
    /// The number of endpoints that were asked.
    pub endpoints: usize,
    pub failures: Vec<(String, Failure)>,
}

impl View {
    /// Each list with its heading and its name in JSON, the most useful first.
    fn lists(&self) -> [(&'static str, &'static str, &[Load]); 6] {
        let top = &self.top;
        [
            ("PREFIX", "prefixes", &top.prefixes),
            ("CLIENT", "clients", &top.clients),
            ("USER", "users", &top.users),
            ("KEY", "keys", &top.keys),
            ("HOST", "hosts", &top.hosts),
            ("METHOD", "methods", &top.methods),
        ]
    }

    /// The lines for a screen with this many rows and columns, with as many rows in each table as fit.
    pub fn fit(&self, limit: usize, (rows, columns): (usize, usize)) -> Vec<String> {
        let fitting = (2..=limit).rev().map(|limit| self.lines(limit)).find(|it| it.len() < rows);
        let dense = |limit| self.lines(limit).into_iter().filter(|line| !line.is_empty()).collect();
        let mut dense = [2, 1].into_iter().map::<Vec<_>, _>(|most| dense(limit.min(most)));
        let lines = fitting.or_else(|| dense.find(|it| it.len() < rows));
        let lines = lines.unwrap_or_else(|| self.lines(1));
        let cut = |line: &String| line.chars().take(columns).collect();
        lines.iter().take(rows.saturating_sub(1)).map(cut).collect()
    }

    pub fn lines(&self, limit: usize) -> Vec<String> {
        let total = self.top.total.clone().unwrap_or_default();
        let mut lines = self.heading(&total);
        let mut add_table = |table: Vec<String>| {
            if 1 < table.len() {
                lines.push(String::new());
                lines.extend(table);
            }
        };
        for (title, _, loads) in self.lists() {
            let row = |load: &Load| {
                [
                    share(load.requests, total.requests),
                    self.rate(load.requests),
                    self.rate(load.errors),
                    self.byte_rate(load.request_bytes),
                    self.byte_rate(load.response_bytes),
                    duration(load.mean_latency_us),
                    escaped(&load.name),
                ]
            };
            let headings = ["SHARE", "REQ/S", "ERR/S", "IN/S", "OUT/S", "LATENCY", title];
            add_table(align(headings, loads.iter().take(limit).map(row).collect()));
        }
        let watchers = self.top.slow_watchers.iter().take(limit).map(watcher_row);
        add_table(align(["BEHIND", "WAITS FOR", "SLOW WATCHER"], watchers.collect()));
        let requests = self.top.slow_requests.iter().take(limit).map(request_row);
        add_table(align(["AGO", "LATENCY", "OUT", "SLOW REQUEST"], requests.collect()));
        lines
    }

    fn heading(&self, total: &Load) -> Vec<String> {
        let (responding, seconds) = (self.endpoints - self.failures.len(), self.top.seconds);
        let sampled = if self.top.is_sampled { ", estimated from a sample" } else { "" };
        let mut lines = vec![
            format!(
                "{} requests/s, {} errors/s, {}/s in, {}/s out, mean latency {}",
                self.rate(total.requests),
                self.rate(total.errors),
                self.byte_rate(total.request_bytes),
                self.byte_rate(total.response_bytes),
                duration(total.mean_latency_us),
            ),
            format!(
                "The last {seconds} s at {responding} of {} endpoints{sampled}",
                self.endpoints
            ),
        ];
        if self.top.is_restricted {
            lines.push("Only your own requests are shown, because you lack the role root".into());
        }
        let failures = self.failures.iter().map(|(url, why)| format!("{url}: {}", why.message));
        lines.extend(failures.map(|line| escaped(line.as_bytes())));
        lines
    }

    fn rate(&self, count: i64) -> String {
        let rate = count as f64 / f64::from(self.top.seconds);
        let digits = usize::from(0 < count && rate < 10.0);
        format!("{rate:.digits$}")
    }

    fn byte_rate(&self, size_bytes: i64) -> String {
        human_size(size_bytes / i64::from(self.top.seconds))
    }

    pub fn json(&self, limit: usize) -> Value {
        let top = &self.top;
        let failure =
            |(url, why): &(String, Failure)| json!({"endpoint": url, "error": why.message});
        let mut all = json!({
            "seconds": top.seconds,
            "total": load_json(&top.total.clone().unwrap_or_default()),
            "slow_watchers": Value::from_iter(top.slow_watchers.iter().take(limit).map(watcher_json)),
            "slow_requests": Value::from_iter(top.slow_requests.iter().take(limit).map(request_json)),
            "is_restricted": top.is_restricted,
            "is_sampled": top.is_sampled,
            "failed_endpoints": Value::from_iter(self.failures.iter().map(failure)),
        });
        for (_, name, loads) in self.lists() {
            let named = |load: &Load| with_bytes(load_json(load), &[("name", &load.name)]);
            all[name] = loads.iter().take(limit).map(named).collect();
        }
        all
    }
}

fn duration(us: i64) -> String {
    match us {
        ..1_000 => format!("{us} us"),
        1_000..10_000 => format!("{:.1} ms", us as f64 / 1e3),
        10_000..10_000_000 => format!("{} ms", us / 1_000),
        _ => format!("{} s", us / 1_000_000),
    }
}

/// The client's address, and its user if it has one.
fn caller(client: &str, user: &str) -> String {
    escaped(if user.is_empty() { client.to_owned() } else { format!("{client} {user}") }.as_bytes())
}

fn watcher_row(watcher: &SlowWatcher) -> [String; 3] {
    let end = match &*watcher.range_end {
        [] => String::new(),
        [0] => " and above".to_owned(),
        end => format!(" to {}", escaped(end)),
    };
    [
        watcher.revisions_behind.to_string(),
        if watcher.is_blocked { "client" } else { "member" }.to_owned(),
        format!("{}: {}{end}", caller(&watcher.client, &watcher.user), escaped(&watcher.key)),
    ]
}

fn request_row(request: &SlowRequest) -> [String; 4] {
    let (method, key) = (escaped(request.method.as_bytes()), escaped(&request.key));
    let failed = if request.code == 0 { "" } else { " (failed)" };
    [
        format!("{} s", request.age_ms / 1_000),
        duration(request.latency_us),
        human_size(request.response_bytes),
        format!("{}: {method}{failed} {key}", caller(&request.client, &request.user)),
    ]
}

fn with_bytes(mut object: Value, fields: &[(&str, &[u8])]) -> Value {
    for (name, bytes) in fields {
        add_bytes(object.as_object_mut().expect("it is an object"), name, bytes);
    }
    object
}

fn load_json(load: &Load) -> Value {
    json!({
        "requests": load.requests,
        "errors": load.errors,
        "request_bytes": load.request_bytes,
        "response_bytes": load.response_bytes,
        "mean_latency_us": load.mean_latency_us,
        "max_latency_us": load.max_latency_us,
    })
}

fn watcher_json(watcher: &SlowWatcher) -> Value {
    let fields = json!({
        "client": watcher.client,
        "user": watcher.user,
        "revisions_behind": watcher.revisions_behind,
        "is_blocked": watcher.is_blocked,
    });
    with_bytes(fields, &[("key", &watcher.key), ("range_end", &watcher.range_end)])
}

fn request_json(request: &SlowRequest) -> Value {
    let fields = json!({
        "method": request.method,
        "client": request.client,
        "user": request.user,
        "latency_us": request.latency_us,
        "age_ms": request.age_ms,
        "request_bytes": request.request_bytes,
        "response_bytes": request.response_bytes,
        "code": request.code,
    });
    with_bytes(fields, &[("key", &request.key)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_is_on_a_small_screen() {
        let loads = vec![Load { name: "n".repeat(200).into(), ..Load::default() }; 10];
        let top = TopResponse {
            seconds: 5,
            prefixes: loads.clone(),
            keys: loads.clone(),
            clients: loads.clone(),
            hosts: loads.clone(),
            users: loads.clone(),
            methods: loads,
            slow_watchers: vec![SlowWatcher::default(); 10],
            slow_requests: vec![SlowRequest::default(); 10],
            ..TopResponse::default()
        };
        let view = View { top, endpoints: 1, failures: Vec::new() };
        for rows in [24, 30, 50, 200] {
            let lines = view.fit(10, (rows, 80));
            assert!(lines.len() < rows && lines.iter().all(|line| line.len() <= 80));
            assert!(lines.iter().any(|line| line.ends_with("SLOW REQUEST")), "{lines:#?}");
        }
    }
}
