//! Parses a YAML or JSON file into a tree, with the rules of the YAML library that etcd uses.
//!
//! Only the first document is read, `<<` merges mappings, and the last of several equal keys counts.
//! Scalars stay text, because the flag that a key names decides whether `no` is a boolean and `010` a
//! number. The parser bounds the nesting, and what aliases expand to.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, Deserialize, Deserializer};
use serde_saphyr::{DuplicateKeyPolicy, Error, MergeKeyPolicy};

/// A YAML value.
#[derive(Debug)]
pub(super) enum Node {
    Null,
    Scalar(String),
    List(Vec<Node>),
    Mapping(Mapping),
}

#[derive(Debug, Default)]
pub(super) struct Mapping {
    /// Sorted bytewise, which is the order in which etcd applies keys that differ only in case.
    pub entries: BTreeMap<String, Node>,
    /// The keys that were written more than once.
    pub repeated: Vec<String>,
}

/// Parses the text of a file. An error names the line.
pub(super) fn parse(text: &str) -> Result<Node, String> {
    let options = serde_saphyr::options! {
        // The library's merge never overrides a key, and etcd's overrides those before it.
        merge_keys: MergeKeyPolicy::AsOrdinary,
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        allow_numeric_underscores: false,
        lowercase_radix_prefixes_only: true,
        skip_null_documents: false,
        // A line may hold a password.
        with_snippet: false,
    };
    let first = |text: &str| {
        let document = serde_saphyr::iter_from_str_with_options(text, options.clone()).next();
        document.unwrap_or(Ok(Node::Null))
    };
    let (mut outcome, mut text) = (first(text), text.to_owned());
    // A name such as 12e345678 is too large for a number, so etcd reads it as text. A tag has that effect here.
    for _ in 0..TAGS_MAX {
        let Err(Error::NonFiniteFloat { location, .. }) = &outcome else { break };
        let Some(offset) = location.span().byte_offset() else { break };
        text.insert_str(offset as usize, "!!str ");
        outcome = first(&text);
    }
    outcome.map_err(|error| error.to_string())
}

/// Each tag that is added costs another pass over the file.
const TAGS_MAX: usize = 8;

impl Mapping {
    /// Applies the value of a `<<` key. In a list, earlier mappings override later ones.
    fn merge<E: de::Error>(&mut self, source: Node) -> Result<(), E> {
        match source {
            Node::Mapping(source) => self.entries.extend(source.entries),
            Node::List(list) => list.into_iter().rev().try_for_each(|it| self.merge::<E>(it))?,
            _ => return Err(E::custom("<< must name a mapping or a list of mappings")),
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

/// Unlike a ready-made value type, notices repeated keys.
struct NodeVisitor;

impl<'de> de::Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Scalar(format!("{value:?}")))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_owned()))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut pairs: A) -> Result<Node, A::Error> {
        let (mut mapping, mut written) = (Mapping::default(), std::collections::BTreeSet::new());
        while let Some((key, value)) = pairs.next_entry::<String, Node>()? {
            if key == "<<" {
                mapping.merge::<A::Error>(value)?;
                continue;
            }
            // In JSON, a comment and the name on the next line form one key, which would be ignored.
            if key.starts_with('/') && key.ends_with('"') {
                return Err(de::Error::custom("a comment must begin with #"));
            }
            if !written.insert(key.clone()) {
                mapping.repeated.push(key.clone());
            }
            mapping.entries.insert(key, value);
        }
        Ok(Node::Mapping(mapping))
    }
}
