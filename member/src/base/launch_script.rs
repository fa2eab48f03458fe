//! Keeps out of the log the texts on which Bitnami's entry script deletes a member's data directory.
//!
//! The script searches the raw output, where a user name or a key can put such a text too. Each is
//! therefore written in another way that means the same in JSON. The script also looks for the
//! level `fatal`, which the log does not have.
//!
//! Invariant: only the line that reports the member's own removal matches.

/// The message of a member that was removed, whose data is of no further use.
pub(super) const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Each text, and its other spelling.
const SPELLINGS: [(&str, &str); 3] = [
    (REMOVED, r"the member has been permanently removed from the\u0020cluster"),
    ("ignored streaming request; ID mismatch", r"ignored streaming request;\u0020ID mismatch"),
    // The others may have lost their volumes and started again, which leaves the only copy here.
    (r#""error":"cluster ID mismatch""#, r#""error": "cluster ID mismatch""#),
];

/// Rewrites a line of JSON so that the script finds none of its texts there.
pub(crate) fn escape(mut line: String) -> String {
    for (text, spelling) in SPELLINGS {
        if line.contains(text) {
            line = line.replace(text, spelling);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_escaped_line_has_the_same_value_and_none_of_the_texts() {
        let keys = SPELLINGS.map(|(text, _)| format!("\\{text}{text}"));
        let value = json!({"error": "cluster ID mismatch", "keys": keys});
        let line = escape(value.to_string());
        assert!(SPELLINGS.iter().all(|(text, _)| !line.contains(text)), "{line}");
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
    }
}
