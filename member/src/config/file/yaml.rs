//! Parses a YAML or JSON file into a tree, with the rules of the YAML library that etcd uses.
//!
//! The file is UTF-8, or UTF-16 with a byte order mark. Only its first document is read, `<<`
//! merges mappings, and the last of several equal keys counts. Scalars stay text, because the flag
//! that a key names decides whether `no` is a boolean and `010` a number.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, Deserialize, Deserializer, VariantAccess};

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

/// Parses the content of a file. An error names the line.
pub(super) fn parse(bytes: &[u8]) -> Result<Node, String> {
    let text = &crate::base::text_file::decode(bytes)?;
    let Some(document) = serde_yaml_ng::Deserializer::from_str(text).next() else {
        return Ok(Node::Null);
    };
    Node::deserialize(document).map_err(|error| match likely_cause(text) {
        Some(cause) => format!("{error}; {cause}"),
        None => error.to_string(),
    })
}

/// Looks for the mistakes that pasting and editors cause, which the parser's errors do not name.
/// The line is not quoted, because it may hold a password.
fn likely_cause(text: &str) -> Option<String> {
    // Tabs are allowed inside braces.
    let is_json = text.trim_start().starts_with('{');
    text.lines().zip(1..).find_map(|(line, number)| {
        let content = line.trim_start_matches(' ');
        let mistake = match content {
            _ if content.starts_with('#') => return None,
            _ if content.starts_with('\t') && !is_json => "is indented with a tab; use spaces",
            _ if content.starts_with("```") => "is a Markdown fence; remove it",
            _ if content.trim_start().starts_with("//") => "has a // comment; begin it with #",
            _ if content.contains('\u{a0}') => "has a no-break space; use an ordinary one",
            _ => return None,
        };
        Some(format!("line {number} {mistake}"))
    })
}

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

/// Unlike the library's own value type, accepts repeated keys.
struct NodeVisitor;

impl<'de> de::Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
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
        Ok(Node::Scalar(serde_yaml_ng::Number::from(value).to_string()))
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
            if !written.insert(key.clone()) {
                mapping.repeated.push(key.clone());
            }
            mapping.entries.insert(key, value);
        }
        Ok(Node::Mapping(mapping))
    }

    /// Reads a value with a tag such as `!secret`, and drops the tag.
    fn visit_enum<A: de::EnumAccess<'de>>(self, tagged: A) -> Result<Node, A::Error> {
        tagged.variant::<de::IgnoredAny>()?.1.newtype_variant()
    }
}
