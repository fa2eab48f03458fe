//! Keeps secrets out of log lines and error messages.
//!
//! Messages leave out the values that are known to be secret. [`redact`] is also applied to every
//! log line and configuration error, to catch secrets inside values that are normally shown, such
//! as credentials in a URL.

use std::borrow::Cow;
use std::path::Path;

/// The text that replaces a secret.
pub const REDACTED: &str = "[redacted]";

/// Flags whose values are never shown.
const SECRET_FLAGS: [&str; 7] = [
    "auth-token",
    "discovery",
    "discovery-password",
    "discovery-token",
    "discovery-user",
    "follow-password",
    "follow-user",
];

/// Returns a flag's value in a form that is safe to print.
pub fn shown_value<'a>(flag: &str, value: &'a str) -> &'a str {
    if SECRET_FLAGS.contains(&flag) { REDACTED } else { value }
}

/// Returns the path of a key or certificate file in a form that is safe to print. Such a flag is
/// sometimes given the file's content by mistake, as PEM or as base64 of PEM.
pub fn shown_path(path: &Path) -> Cow<'_, str> {
    let text = path.to_string_lossy();
    if text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJTi") {
        return Cow::Borrowed("a value that holds PEM data instead of a path");
    }
    text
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
