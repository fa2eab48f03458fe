//! Tests `corestone ctl usage` and `top`, the audit log, and how a member serves the web console.
//! `tests/console` drives the console itself in a browser.

mod audit;
mod console;
mod summary;
mod top;
mod usage;

use base64::Engine;
use kit::process::Member;
use kit::tool::Tool;
use kit::wait::{TIMEOUT, Wait};
use serde_json::{Value, json};

use crate::http::clients::{Http1, address_of};

/// A key with a terminal escape sequence, a line break and a character that reverses text.
const HOSTILE_KEY: &str = "/odd\x1b[2J\n\u{202e}/key";

fn encoded(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

fn connect(member: &Member) -> Http1 {
    Http1::connect(&address_of(&member.client_url()))
}

fn put_request(key: &str, value: &str) -> Value {
    json!({"key": encoded(key), "value": encoded(value)})
}

/// Logs in with the password that [`enable_auth`] gives, and returns the header with the token.
fn log_in(http: &mut Http1, user: &str) -> String {
    let request = json!({"name": user, "password": format!("{user}-secret")});
    let response = http.call("auth/authenticate", &[], &request.to_string());
    format!("Authorization: {}", response["token"].as_str().unwrap())
}

/// Adds root and alice, who may read and write `/alice/` and only write `/drop/`. Returns `ctl` as each.
fn enable_auth(ctl: &Tool) -> [Tool; 2] {
    for line in [
        "user add root:root-secret",
        "user add alice:alice-secret",
        "role add app",
        "role grant-permission app readwrite /alice/ --prefix",
        "role grant-permission app write /drop/ --prefix",
        "user grant-role alice app",
        "auth enable",
    ] {
        ctl.ok(line);
    }
    ["root", "alice"].map(|user| ctl.with(&format!("--user={user}:{user}-secret")))
}

fn json_of(ctl: &Tool, line: &str) -> Value {
    serde_json::from_str(&ctl.ok(&format!("{line} -w json"))).unwrap()
}

/// The field `name` of each object in `list`.
fn column(list: &Value, name: &str) -> Value {
    list.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

/// Repeats `attempt` until its result is accepted.
#[track_caller]
fn eventually(mut attempt: impl FnMut() -> Value, is_accepted: impl Fn(&Value) -> bool) -> Value {
    Wait::up_to(TIMEOUT).every_ms(100).until("an accepted result", || {
        let result = attempt();
        if is_accepted(&result) { Ok(result) } else { Err(result) }
    })
}

#[track_caller]
fn assert_is_plain_text(output: &str) {
    assert!(
        !output.contains(|it: char| it != '\n' && it.is_control() || it == '\u{202e}'),
        "{output:?}"
    );
}
