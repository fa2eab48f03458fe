//! Finds the field that an unknown JSON name was probably meant to be.
//!
//! etcd's gateway skips unknown fields, and so does this one. In corestone's own services, that would silently
//! drop a guard such as `if-absent`, so a *near miss* of a field is refused there, unless that field is given too.

use super::Message;

/// A name may have this many more letters than the field, as in `maximum` for `max`.
const ADDED_LETTERS_MAX: usize = 4;
/// No field's name is nearly this long, so longer names are not compared.
const NAME_BYTES_MAX: usize = 64;

/// The position of the field from which `name` differs only in case, in punctuation or in its ending.
pub(super) fn field_meant_by(name: &str, schema: &Message) -> Option<usize> {
    let given = letters(name.get(..name.len().min(NAME_BYTES_MAX))?);
    let distances = schema.fields.iter().enumerate().filter_map(|(position, field)| {
        let real = letters(field.name);
        let added = given.strip_prefix(&real[..]).map(<[u8]>::len);
        let lacks_one = real.split_last().is_some_and(|(_, stem)| stem == given);
        let distance = added.filter(|added| *added <= ADDED_LETTERS_MAX).or(lacks_one.then_some(1));
        Some((distance?, position))
    });
    distances.min().map(|(_, position)| position)
}

fn letters(name: &str) -> Vec<u8> {
    let is_kept = |byte: &u8| !byte.is_ascii_punctuation() && *byte != b' ';
    name.bytes().filter(is_kept).map(|byte| byte.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::next_request;
    use crate::etcd::method::Method;

    fn refusal(path: &str, body: &str) -> Option<String> {
        let method = Method::from_path(path.as_bytes()).unwrap();
        next_request(method, body.as_bytes(), &mut Vec::new()).err().map(|it| it.to_string())
    }

    #[test]
    fn a_near_miss_of_an_absent_field_is_refused_and_the_field_is_named() {
        for (method, body, field) in [
            ("PutWithTTL", r#"{"if-absent": true}"#, "if_absent"),
            ("PutWithTTL", r#"{"IfAbsent": true}"#, "if_absent"),
            ("PutWithTTL", r#"{"ttl": 5}"#, "TTL"),
            ("Add", r#"{"maximum": 5, "delta": 1}"#, "max"),
            ("Claim", r#"{"mark": "YQ=="}"#, "marks"),
            ("Txn", r#"{"compares": []}"#, "compare"),
            ("Txn", r#"{"compare": [{"mod-revision": 5}]}"#, "mod_revision"),
        ] {
            let refusal = refusal(&format!("/corestonepb.Coordination/{method}"), body).unwrap();
            assert!(refusal.contains(&format!("write it as \"{field}\"")), "{refusal}");
        }
    }

    #[test]
    fn other_unknown_fields_are_skipped() {
        for body in [
            r#"{"maximum": 5, "max": 5}"#,
            r#"{"max": 5, "maximum": 5}"#,
            r#"{"maximum": null, "max_attempts": 3, "comment": "", "": 1}"#,
        ] {
            assert_eq!(refusal("/corestonepb.Coordination/Add", body), None, "{body}");
        }
        assert_eq!(refusal("/etcdserverpb.KV/Txn", r#"{"compares": []}"#), None);
    }
}
