//! Formats the values of log fields: IDs, durations, and text that a client or peer chose.
//!
//! Invariant: such text is cut to a bounded length, so that no request makes a log line large.

use serde_json::{Value, json};

const TEXT_BYTES_MAX: usize = 256;
const URLS_MAX: usize = 8;

/// A member ID as a log field: hexadecimal, as etcd prints it.
pub(crate) fn hex_id(id: u64) -> Value {
    format!("{id:x}").into()
}

/// A duration as a log field, in a form that Go's `time.ParseDuration` reads.
pub(crate) fn duration(us: u64) -> Value {
    format!("{}.{:03}ms", us / 1_000, us % 1_000).into()
}

/// A name, key or URL as a log field.
pub(crate) fn text(bytes: impl AsRef<[u8]>) -> Value {
    match bytes.as_ref().split_at_checked(TEXT_BYTES_MAX) {
        Some((head, [_, ..])) => json!(format!("{}...", String::from_utf8_lossy(head))),
        _ => json!(String::from_utf8_lossy(bytes.as_ref())),
    }
}

/// The first of a member's URLs as a log field.
pub(crate) fn url_list(urls: &[String]) -> Value {
    urls.iter().take(URLS_MAX).map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_many_urls_are_cut() {
        let urls = vec!["u".repeat(1 << 20); 100];
        let shown = format!("{}...", "u".repeat(TEXT_BYTES_MAX));
        assert_eq!(url_list(&urls), json!(vec![shown; URLS_MAX]));
        assert_eq!(url_list(&["http://a:1".to_owned()]), json!(["http://a:1"]));
    }
}
