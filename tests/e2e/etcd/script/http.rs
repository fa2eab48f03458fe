//! Implements the `http` command of the etcd compatibility test scripts. The command sends a raw
//! HTTP/1.1 request and formats the response as one line. Values that vary between runs, or between
//! corestone and etcd, are normalised.

use kit::http::unchunked;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::normalize::{Normalizer, version, without_ports};

/// Sends `METHOD /path [body]`, and returns the status, content type and normalised body on one
/// line.
pub async fn send(url: &str, request: &str, normalizer: &Normalizer) -> String {
    let address = url.strip_prefix("http://").unwrap();
    let mut parts = request.splitn(3, ' ');
    let (method, path) = (parts.next().unwrap(), parts.next().unwrap());
    let body = parts.next().unwrap_or("");
    let text = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let mut lines = head.lines();
    let status = lines.next().unwrap_or("").split(' ').nth(1).unwrap_or("nothing");
    let header = |wanted: &str| {
        head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case(wanted).then(|| value.trim().to_owned())
        })
    };
    let is_chunked = header("transfer-encoding").is_some_and(|coding| coding == "chunked");
    let body = if is_chunked { unchunked(body) } else { body.to_owned() };
    let kind = header("content-type").unwrap_or_default();
    format!("{status} {kind} {}", normalised(body.trim_end(), normalizer)).trim_end().to_owned()
}

fn normalised(body: &str, normalizer: &Normalizer) -> String {
    // Depending on the build, Go's JSON encoder may add a space after commas, and its errors may
    // contain a non-breaking space.
    let mut text = without_ports(body)
        .replace(", \"", ",\"")
        .replace(", {", ",{")
        .replace('\u{a0}', " ")
        .replace(&normalizer.cluster_id.to_string(), "CLUSTER")
        .replace(&normalizer.member_id.to_string(), "MEMBER");
    let relative =
        |number: &str| format!("{:+}", number.parse().unwrap_or(-1) - normalizer.base_revision);
    for label in ["revision", "create_revision", "mod_revision", "rev"] {
        text = replaced(&text, label, relative);
    }
    if text.contains("grantedTTL") {
        // The remaining TTL varies.
        text = replaced(&text, "TTL", |_| "some".to_owned());
    }
    if let Some((of_etcd, _)) = text.split_once(r#","corestone":{"release""#) {
        // corestone's own versions follow etcd's fields.
        text = format!("{of_etcd}}}");
    }
    for label in ["etcdserver", "etcdcluster", "storage"] {
        text = replaced(&text, label, version);
    }
    replaced(&text, "raft_term", |_| "some".to_owned()).replace('\n', "\\n")
}

/// Replaces each value of the string field `name` with the result of `replace`.
fn replaced(text: &str, name: &str, replace: impl Fn(&str) -> String) -> String {
    let label = format!("\"{name}\":\"");
    let mut parts = text.split(&label);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (value, rest) = part.split_once('"').unwrap_or((part, ""));
        out.push_str(&format!("{label}{}\"{rest}", replace(value)));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_joined_and_revisions_are_made_relative() {
        assert_eq!(unchunked("3\r\nabc\r\nA\r\n0123456789\r\n0\r\n\r\n"), "abc0123456789");
        let normalizer =
            Normalizer { cluster_id: 11, member_id: 22, base_revision: 5, ..Normalizer::default() };
        let body =
            r#"{"cluster_id":"11","revision":"7","raft_term":"3","kvs":[{"mod_revision":"6"}]}"#;
        let relative = r#"{"cluster_id":"CLUSTER","revision":"+2","raft_term":"some","kvs":[{"mod_revision":"+1"}]}"#;
        assert_eq!(normalised(body, &normalizer), relative);
    }
}
