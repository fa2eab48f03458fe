//! Reads the type and the metadata of a Kubernetes object, from protobuf or JSON.
//!
//! Invariant: only the fields that are declared here are kept. Annotations must stay out, because
//! `kubectl apply` copies a Secret's data into one.
//!
//! Source: the messages `Unknown`, `ObjectMeta` and `OwnerReference` of Kubernetes' apimachinery.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Deserializer, Serialize};

/// The most labels, and the most owners, that are kept.
const LIST_LENGTH_MAX: usize = 256;
/// Longer than any name or label that Kubernetes validates.
const FIELD_CHARACTERS_MAX: usize = 512;

#[derive(Serialize)]
pub(in crate::ctl) struct Object {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) owners: Vec<Owner>,
    /// Whether a field or a list exceeded its bound.
    pub(super) is_truncated: bool,
}

#[derive(Message, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Owner {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
}

#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(message, optional, tag = "2")]
    body: Option<Body>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

/// Every stored kind has its metadata as its first field.
#[derive(Message)]
struct Body {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    api_version: String,
    kind: String,
    metadata: Metadata,
}

#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    #[prost(string, optional, tag = "1")]
    name: Option<String>,
    #[prost(string, optional, tag = "3")]
    namespace: Option<String>,
    #[prost(btree_map = "string, string", tag = "11")]
    #[serde(deserialize_with = "null_as_empty")]
    labels: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    #[serde(deserialize_with = "null_as_empty")]
    owner_references: Vec<Owner>,
}

impl Object {
    /// Reads the envelope that follows the magic bytes. `None` if it is malformed.
    pub(super) fn from_protobuf(envelope: &[u8]) -> Option<Object> {
        let Envelope { type_meta, body } = Envelope::decode(envelope).ok()?;
        Object::bounded(&type_meta?, &body?.metadata.unwrap_or_default())
    }

    /// `None` if the value is not a Kubernetes object in JSON.
    pub(super) fn from_json(value: &[u8]) -> Option<Object> {
        // serde would also fill the fields from an array.
        if !value.trim_ascii_start().starts_with(b"{") {
            return None;
        }
        let Document { api_version, kind, metadata } = serde_json::from_slice(value).ok()?;
        Object::bounded(&TypeMeta { api_version, kind }, &metadata)
    }

    fn bounded(type_meta: &TypeMeta, metadata: &Metadata) -> Option<Object> {
        if type_meta.kind.is_empty() {
            return None;
        }
        let Metadata { name, namespace, labels, owner_references } = metadata;
        let mut is_truncated = LIST_LENGTH_MAX < labels.len().max(owner_references.len());
        let mut cut = |text: &str| {
            let kept: String = text.chars().take(FIELD_CHARACTERS_MAX).collect();
            is_truncated |= kept.len() < text.len();
            kept
        };
        let labels = labels.iter().take(LIST_LENGTH_MAX);
        let owners = owner_references.iter().take(LIST_LENGTH_MAX);
        Some(Object {
            api_version: cut(&type_meta.api_version),
            kind: cut(&type_meta.kind),
            namespace: cut(namespace.as_deref().unwrap_or_default()),
            name: cut(name.as_deref().unwrap_or_default()),
            labels: labels.map(|(name, value)| (cut(name), cut(value))).collect(),
            owners: owners.map(|it| Owner { kind: cut(&it.kind), name: cut(&it.name) }).collect(),
            is_truncated,
        })
    }
}

fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}
