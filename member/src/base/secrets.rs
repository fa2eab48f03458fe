//! Keeps secrets out of log lines, error messages and the process list.
//!
//! Messages leave out the values that are known to be secret. [`redact`] is also applied to every
//! log line and configuration error, to catch secrets inside values that are normally shown, such
//! as credentials in a URL.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

/// The text that replaces a secret.
pub const REDACTED: &str = "[redacted]";

/// The flags of the member and of the subcommands whose values are never shown.
const SECRET_FLAGS: [&str; 11] = [
    "auth-jwt-token",
    "auth-token",
    "discovery",
    "discovery-password",
    "discovery-token",
    "discovery-user",
    "follow-password",
    "follow-user",
    "new-user-password",
    "password",
    "user",
];

/// Returns a flag's value in a form that is safe to print.
pub fn shown_value<'a>(flag: &str, value: &'a str) -> &'a str {
    if SECRET_FLAGS.contains(&flag) { REDACTED } else { value }
}

/// Returns the path of a key or certificate file in a form that is safe to print. Such a flag is
/// sometimes given the file's content by mistake, as PEM or as base64 of PEM.
pub fn shown_path(path: &Path) -> Cow<'_, str> {
    let text = path.to_string_lossy();
    if is_pem(&text) {
        return Cow::Borrowed("a value that holds PEM data instead of a path");
    }
    text
}

fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJTi")
}

/// Replaces each byte of the secrets in a command line with `*`. The words are not parsed, so this
/// works for every subcommand and for a line with mistakes, and it may hide too much.
pub fn mask_command_line(words: &mut [Vec<u8>]) {
    let (mut follows_secret_flag, mut is_user_command) = (false, false);
    for word in words {
        // Other bytes become one character each, which keeps the offsets.
        let text: String =
            word.iter().map(|it| if it.is_ascii() { char::from(*it) } else { '?' }).collect();
        let flag = text.strip_prefix('-').map(|it| it.trim_start_matches('-'));
        let is_secret_flag = |name: &str| SECRET_FLAGS.contains(&name);
        let secret = match flag.and_then(|flag| flag.split_once('=')) {
            _ if follows_secret_flag => 0..text.len(),
            Some((name, value)) if is_secret_flag(name) || is_pem(value) && !is_pem(name) => {
                text.len() - value.len()..text.len()
            }
            _ if is_pem(&text) => 0..text.len(),
            // `user add NAME:PASSWORD`
            None if is_user_command => text.find(':').map_or(0..0, |at| at + 1..text.len()),
            _ => redacted_part(&text),
        };
        word[secret].fill(b'*');
        follows_secret_flag = flag.is_some_and(is_secret_flag);
        is_user_command |= text == "user";
    }
}

/// The part of `text` from the first to the last byte that [`redact`] replaces.
fn redacted_part(text: &str) -> Range<usize> {
    let redacted = redact(text);
    match (redacted.find(REDACTED), redacted.rsplit_once(REDACTED)) {
        (Some(start), Some((_, rest))) if redacted != text => {
            start..text.len().saturating_sub(rest.len()).max(start)
        }
        _ => 0..0,
    }
}

/// Replaces the `user:password` of every URL in `text`, which may be JSON.
pub fn redact(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return Cow::Borrowed(text);
    }
    // Passwords are often not percent-encoded, so only white space or the end of a JSON string
    // ends a URL.
    let (mut redacted, mut start, mut is_escaped) = (String::new(), 0, false);
    for (at, c) in text.char_indices() {
        if c.is_whitespace() || c == '"' && !is_escaped {
            redact_word(&text[start..at], &mut redacted);
            redacted.push(c);
            start = at + c.len_utf8();
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    redact_word(&text[start..], &mut redacted);
    Cow::Owned(redacted)
}

fn redact_word(word: &str, redacted: &mut String) {
    for (index, part) in word.split("://").enumerate() {
        let has_scheme = 0 < index;
        let is_socket_path =
            has_scheme && (redacted.ends_with("unix") || redacted.ends_with("unixs"));
        if has_scheme {
            redacted.push_str("://");
        }
        // Without a scheme, name@host is more likely a user's name than a token.
        match part.rfind('@').filter(|at| has_scheme || part[..*at].contains(':')) {
            Some(at) if !is_socket_path => redacted.extend([REDACTED, &part[at..]]),
            _ => redacted.push_str(part),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_keeps_its_length_and_loses_its_secrets() {
        for (line, expected) in [
            ("--user ann:pw get --user=a:\u{e9} k", "--user ****** get --user=**** k"),
            ("-follow-password -x=y -name m1", "-follow-password **** -name m1"),
            ("--follow-password-file f --password=", "--follow-password-file f --password="),
            ("user --hex add ann:p:w --endpoints=a:1", "user --hex add ann:*** --endpoints=a:1"),
            ("--to s3://k:s@b/p --a=http://t@h:1,b:2", "--to s3://***@b/p --a=http://*@h:1,b:2"),
            ("http://a:b@h,http://c:d@i", "http://****************@i"),
            ("--key=-----BEGIN= -----BEGIN=", "--key=*********** ***********"),
            ("put [redacted] ann@example --prefix", "put [redacted] ann@example --prefix"),
        ] {
            let mut words: Vec<_> = line.split(' ').map(Vec::from).collect();
            mask_command_line(&mut words);
            assert_eq!(String::from_utf8(words.join(&b' ')).unwrap(), expected);
        }
    }

    #[test]
    fn credentials_in_urls_are_replaced() {
        for (text, expected) in [
            ("http://ann:pw@a:1", "http://[redacted]@a:1"),
            ("a=https://t0k3n@a:1,b=http://b:1", "a=https://[redacted]@a:1,b=http://b:1"),
            (
                r#"["http://a:1","http://u:p@/,\"@b:1"]"#,
                r#"["http://a:1","http://[redacted]@b:1"]"#,
            ),
            ("http://a:1 is ann@example's", "http://a:1 is ann@example's"),
            (r#"{"url":"http://a:1","user":"ann@x"}"#, r#"{"url":"http://a:1","user":"ann@x"}"#),
            ("invalid value \"ann:pw@a:1\"", "invalid value \"[redacted]@a:1\""),
            ("unix:///run/etcd@1.sock", "unix:///run/etcd@1.sock"),
        ] {
            assert_eq!(redact(text), expected);
        }
    }
}
