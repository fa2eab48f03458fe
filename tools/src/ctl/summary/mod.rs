//! Describes a value for the `--summary` flag of `corestone ctl get` and `usage`.
//!
//! Invariants:
//! - A value that is not recognised is never quoted, since it may be a damaged Secret.
//! - Text from a value is escaped, so it can neither control a terminal nor begin a line.

mod object;
pub(super) mod range;

use member::base::safe_text::escaped;
use object::Object;
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::common::size::human_size;

const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
/// It is followed by `PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
const ENCRYPTED_MAGIC: &[u8] = b"k8s:enc:";
const ENCRYPTION_HEADER_BYTES_MAX: usize = 512;
/// The tag of self-described CBOR, in which Kubernetes can store custom resources.
const CBOR_MAGIC: &[u8] = b"\xd9\xd9\xf7";

#[derive(Serialize)]
pub(super) struct Summary {
    #[serde(flatten)]
    content: Content,
    size_bytes: usize,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Content {
    Kubernetes(Object),
    Encrypted { provider: String, key_name: String },
    Malformed,
    Cbor,
    Json,
    Text,
    Binary,
    Empty,
}

impl Summary {
    const COLUMNS: [&str; 6] = ["KIND", "NAMESPACE", "NAME", "SIZE", "LABELS", "OWNERS"];

    pub(super) fn of(value: &[u8]) -> Summary {
        Summary { content: Content::of(value), size_bytes: value.len() }
    }

    /// One line that names the value, and one each for its labels and its owners, if it has any.
    pub(super) fn lines(&self) -> Vec<String> {
        let [kind, namespace, name, size, labels, owners] = self.cells();
        let mut lines = vec![match (&namespace[..], &name[..]) {
            ("", "") => format!("{kind}, {size}"),
            ("", _) => format!("{kind} {name}, {size}"),
            _ => format!("{kind} {namespace}/{name}, {size}"),
        }];
        lines.extend((!labels.is_empty()).then(|| format!("labels: {labels}")));
        lines.extend((!owners.is_empty()).then(|| format!("owners: {owners}")));
        lines
    }

    /// The escaped text for each of [`Summary::COLUMNS`].
    fn cells(&self) -> [String; 6] {
        let (kind, size) = (self.content.kind(), human_size(self.size_bytes as i64));
        let escape = |cells: [&str; 6]| cells.map(|cell| escaped(cell.as_bytes()));
        let Content::Kubernetes(Object { namespace, name, labels, owners, .. }) = &self.content
        else {
            return escape([&kind, "", "", &size, "", ""]);
        };
        let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let owners: Vec<_> = owners.iter().map(|it| format!("{}/{}", it.kind, it.name)).collect();
        escape([&kind, namespace, name, &size, &labels.join(","), &owners.join(",")])
    }
}

impl Content {
    fn of(value: &[u8]) -> Content {
        if let Some(envelope) = value.strip_prefix(PROTOBUF_MAGIC) {
            return Object::from_protobuf(envelope).map_or(Content::Malformed, Content::Kubernetes);
        }
        if let Some(rest) = value.strip_prefix(ENCRYPTED_MAGIC) {
            return Content::encrypted(rest);
        }
        if let Some(object) = Object::from_json(value) {
            return Content::Kubernetes(object);
        }
        let is_json = |text: &str| {
            text.trim_start().starts_with(['{', '['])
                && serde_json::from_str::<IgnoredAny>(text).is_ok()
        };
        let is_binary = |character: char| character.is_control() && !character.is_whitespace();
        match str::from_utf8(value) {
            Ok("") => Content::Empty,
            Ok(text) if is_json(text) => Content::Json,
            Ok(text) if !text.contains(is_binary) => Content::Text,
            _ if value.starts_with(CBOR_MAGIC) => Content::Cbor,
            _ => Content::Binary,
        }
    }

    fn encrypted(rest: &[u8]) -> Content {
        let header = String::from_utf8_lossy(&rest[..rest.len().min(ENCRYPTION_HEADER_BYTES_MAX)]);
        match header.splitn(4, ':').collect::<Vec<_>>()[..] {
            [provider, version, key_name, _ciphertext] => Content::Encrypted {
                provider: format!("{provider}:{version}"),
                key_name: key_name.to_owned(),
            },
            _ => Content::Malformed,
        }
    }

    fn kind(&self) -> String {
        match self {
            Content::Kubernetes(Object { kind, is_truncated: true, .. }) => {
                format!("{kind} (summary truncated)")
            }
            Content::Kubernetes(object) => object.kind.clone(),
            Content::Encrypted { provider, key_name } => {
                format!("encrypted ({provider}, key {key_name})")
            }
            Content::Malformed => "malformed Kubernetes value".to_owned(),
            Content::Cbor => "CBOR".to_owned(),
            Content::Json => "JSON".to_owned(),
            Content::Text => "text".to_owned(),
            Content::Binary => "binary".to_owned(),
            Content::Empty => "empty".to_owned(),
        }
    }
}
